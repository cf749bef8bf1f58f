// Checks tool calls against a token's `authorization_details` (RFC 9396).

/** A tool call to check against the caller's token. */
export interface ToolCall {
  tool: string;
  arguments: Readonly<Record<string, unknown>>;
  /** The requested action, if the service distinguishes actions. */
  action?: string;
  /** The location that the call acts on, if the service distinguishes locations. */
  location?: string;
}

type List = { one_of: string[]; patterns?: string[]; absent?: boolean };
type Values = List | { minimum: number; maximum: number };

interface Limit {
  tool: string;
  actions?: string[];
  locations?: string[];
  arguments?: Record<string, Values>;
}

/** A tool's name has the syntax of a scope. */
const TOOL_NAME = /^[!#-)+-[\]-~]{1,128}$/;
const DOT_SEGMENT = /(^|[/\\])\.\.?([/\\]|$)/;
const JSON_NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/;

export function hasLimits(limits: unknown): boolean {
  return Array.isArray(limits) && limits.length > 0;
}

/** Why the call is not allowed. Empty if one of the limits allows it, or if there are none. */
export function refusal(limits: unknown, call: ToolCall): string {
  let why = "";
  for (const limit of (limits ?? []) as Limit[]) {
    if (!matches(limit.tool, call.tool)) {
      why ||= `the tool \`${call.tool.slice(0, 128)}\` is not allowed`;
      continue;
    }
    why = excess(limit, call);
    if (!why) break;
  }
  return why;
}

function excess(limit: Limit, call: ToolCall): string {
  if (!has(limit.actions, call.action)) return "this action is not allowed for the tool";
  if (!has(limit.locations, call.location)) return "the tool is not allowed at this location";
  for (const [name, values] of Object.entries(limit.arguments ?? {})) {
    if (isWithinAt(values, name, call.arguments)) continue;
    const isOptional = "one_of" in values && values.absent;
    if (isOptional && isAbsent(name, call.arguments)) continue;
    const allowed = describe(values);
    if (isOptional) return `the argument \`${name}\` must be ${allowed}`;
    return `the argument \`${name}\` is missing, or has a value that is not allowed: it must be ${allowed}`;
  }
  return "";
}

function describe(values: Values): string {
  if (!("one_of" in values)) return `a number from ${values.minimum} to ${values.maximum}`;
  const listed = [...values.one_of, ...(values.patterns ?? [])];
  return listed.length ? `${values.absent ? "absent or " : ""}one of ${listed.join(", ")}` : "absent";
}

function matches(pattern: string, tool: string): boolean {
  if (!TOOL_NAME.test(tool)) return false;
  if (!pattern.endsWith("*")) return tool === pattern;
  const prefix = pattern.slice(0, -1);
  return tool.startsWith(prefix) && tool !== prefix;
}

function has(allowed: string[] | undefined, named: string | undefined): boolean {
  return !allowed?.length || (named !== undefined && allowed.includes(named));
}

/**
 * Whether `object` has an allowed value at `path`. A dot is either part of a key or separates keys. A
 * tool may read it either way, so every reading whose first key exists must be allowed.
 */
function isWithinAt(values: Values, path: string, object: unknown): boolean {
  if (!isObject(object)) return false;
  const readings = Object.hasOwn(object, path) ? [isWithin(values, object[path])] : [];
  for (const { index } of path.matchAll(/\./g)) {
    const key = path.slice(0, index);
    if (Object.hasOwn(object, key)) readings.push(isWithinAt(values, path.slice(index + 1), object[key]));
  }
  return readings.length > 0 && readings.every(Boolean);
}

function isWithin(values: Values, value: unknown): boolean {
  if (!("one_of" in values)) {
    return typeof value === "number" && values.minimum <= value && value <= values.maximum;
  }
  if (typeof value === "number") return values.one_of.some((text) => isSameNumber(text, value));
  if (typeof value === "string" && values.patterns?.some((pattern) => fits(pattern, value))) return true;
  return (typeof value === "string" || typeof value === "boolean") && values.one_of.includes(String(value));
}

/** A final `*` matches any rest, and any other `*` the rest of one non-empty segment. */
function fits(pattern: string, value: string): boolean {
  const wanted = pattern.split("/");
  const parts = value.split("/", wanted.length + 1);
  if (DOT_SEGMENT.test(value) || (parts.length > wanted.length && !pattern.endsWith("*"))) return false;
  return wanted.every((segment, index) => {
    const part = parts[index];
    if (part === undefined || !segment.endsWith("*")) return part === segment;
    return part.startsWith(segment.slice(0, -1)) && (part !== "" || index === wanted.length - 1);
  });
}

/** Whether no reading of `path` finds a value. Case is ignored, as some JSON decoders do. */
function isAbsent(path: string, object: unknown): boolean {
  if (!isObject(object)) return false;
  const folded = path.toLowerCase().toUpperCase();
  return Object.entries(object).every(([name, value]) => {
    const key = `${name.toLowerCase().toUpperCase()}.`;
    return folded.startsWith(key) ? isAbsent(folded.slice(key.length), value) : !key.startsWith(`${folded}.`);
  });
}

/** From 2^53 on, floats are too coarse to compare, and the digits must be the same. */
function isSameNumber(text: string, value: number): boolean {
  return JSON_NUMBER.test(text) && (Math.abs(value) < 2 ** 53 ? Number(text) === value : text === `${value}`);
}

export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

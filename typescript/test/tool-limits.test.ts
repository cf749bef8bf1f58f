// Checks of tool arguments against a token's limits.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Caller, NotAllowed, type ToolCall } from "../src/index.ts";

test("a token limits what is passed to a tool", () => {
  const limit = {
    type: "tool_call",
    tool: "pay.*",
    arguments: { amount: { minimum: 0, maximum: 100 }, currency: { one_of: ["EUR", "USD"] } },
  };
  const caller = new Caller({ sub: "spiffe://example.org/buyer", tool_calls: [limit] });
  const spend = (tool: string, given: Record<string, unknown>) => () =>
    caller.checkTool({ tool, arguments: given });
  spend("pay.send", { amount: 100, currency: "EUR", note: "free" })();
  assert.throws(spend("pay.send", { amount: 101, currency: "EUR" }), NotAllowed);
  assert.throws(spend("pay.send", { amount: 1, currency: ["EUR"] }), /`currency`/);
  assert.throws(spend("pay.send", { amount: 1 }), /`currency`/);
  assert.throws(spend("refund", {}), /`refund`/);
  new Caller({ sub: "spiffe://example.org/free" }).checkTool({ tool: "anything", arguments: {} });
});

const directory = process.env.CHANCERY_VECTORS ?? join(import.meta.dirname, "../../tests/clients/vectors");
const file: {
  limits: Record<string, unknown>;
  vectors: (ToolCall & { name: string; limits: string; refusal: string | null })[];
} = JSON.parse(readFileSync(join(directory, "tool-calls.json"), "utf8"));

const MESSAGES: Record<string, string> = {
  tool: "the tool `",
  action: "this action",
  location: "this location",
};

for (const vector of file.vectors) {
  test(`vector: ${vector.name}`, () => {
    const check = () => new Caller({ tool_calls: file.limits[vector.limits] }).checkTool(vector);
    if (vector.refusal === null) return check();
    const expected = MESSAGES[vector.refusal] ?? vector.refusal.replace(/ (.*)/, " `$1`");
    assert.throws(check, (error) => error instanceof NotAllowed && error.message.includes(expected));
  });
}

test("an inherited property is not an argument", () => {
  const caller = new Caller({ tool_calls: file.limits.nested });
  for (const given of [
    Object.create({ payment: { amount: 1 } }),
    { payment: Object.create({ amount: 1 }) },
  ]) {
    assert.throws(() => caller.checkTool({ tool: "pay", arguments: given }), NotAllowed);
  }
});

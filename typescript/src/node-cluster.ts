// The `Cluster` for Node.js. Unlike the Fetch version, it can read files, and use custom root certificates
// and a client certificate.

import { createPrivateKey } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { parse } from "smol-toml";
import { Cluster as BaseCluster, type ClusterOptions as BaseOptions } from "./cluster.ts";
import type { Source } from "./credential.ts";
import { ChanceryError } from "./errors.ts";
import { HitReporter } from "./hit-reporter.ts";
import { sendWithHttps } from "./https.ts";
import { pemBlocks } from "./pem.ts";
import { Reuse, type ReuseStats } from "./reuse.ts";

/** Set exactly one credential: `profile`, `key` with `clientId`, `platform` or `platformToken`. */
export interface ClusterOptions extends Omit<BaseOptions, "platformToken"> {
  /**
   * The directory of an agent's or a service's profile. It also supplies the nodes' URLs and the trusted root
   * certificates.
   */
  profile?: string | undefined;
  /** A private key whose public key was uploaded with `chancery agent public-key`, as PEM or a path. */
  key?: string | undefined;
  /**
   * The path of the access file that `chancery platform access` wrote. It also supplies the nodes' URLs and
   * the trusted root certificates.
   */
  platform?: string | undefined;
  /**
   * The file with an identity provider's token, or a function that returns the token. It overrides the token
   * file that `platform` names.
   */
  platformToken?: Source | undefined;
  /** The trusted roots, as PEM or a path. The default is those of `profile` or `platform`, or Node's. */
  root?: string | undefined;
  /** Whether services reuse the nodes' verdicts, instead of asking a node about each call. */
  reuse?: boolean | undefined;
}

/**
 * A client for the cluster's nodes. Pass it to `Auth` or `protect` to use them without a workload agent. It
 * caches tokens and connections, so create it once.
 */
export class Cluster extends BaseCluster {
  constructor(options: ClusterOptions) {
    const { profile, platform, platformToken, clientId } = options;
    if ([profile, options.key, platform || platformToken].filter(Boolean).length !== 1) {
      throw new TypeError("a cluster needs exactly one of profile, key, platform and platformToken");
    }
    if (platform?.startsWith("eyJ")) throw new TypeError("platform must be an access file, not a token");
    if (options.root === "") throw new TypeError("root is empty: pass the trusted roots, or omit it");
    const file = profile ? resolve(profile, "client.toml") : platform && resolve(platform);
    const needed = profile ? "identity" : platformToken ? "root" : "token_file";
    const load = () => (file ? readSettings(file, needed) : undefined);
    const settings = load();
    // Reread the settings file for each new connection. An access file embeds the trusted root certificates,
    // and is replaced when they change.
    const root = options.root ? pemOrFile(options.root, "root", "CERTIFICATE") : () => load()?.root();
    const identity = profile && settings?.path;
    const source = platformToken || (platform ? settings?.path : undefined);
    const key = options.key ? pkcs8(pemOrFile(options.key, "key", "PRIVATE KEY")) : undefined;
    const tls = () => ({ ca: root(), ...(identity && identityAt(identity)) });
    // Read the files once here, so that a missing file is reported by the constructor and not at the first
    // request.
    tls();
    key?.();
    const token = typeof source === "string" ? () => read(source, "the platform's token file") : source;
    const urls = options.urls ?? settings?.urls;
    super({ urls, key, clientId, platformToken: token }, sendWithHttps(tls), !!identity, token !== source);
    if (options.reuse) this.reuse = new Reuse(this.checks, new HitReporter(this.checks, this.nodes, tls));
  }

  /** How many checks in this process reused a verdict, and how many asked a node. */
  reuseStats(): ReuseStats {
    return this.reuse?.stats() ?? { hits: 0, misses: 0, hitRate: 0 };
  }

  /**
   * Creates a `Cluster` from the first of CHANCERY_KEY, CHANCERY_PLATFORM and CHANCERY_PROFILE that is set.
   * Also reads CHANCERY_URL and CHANCERY_ROOT. The argument is the option `reuse`, or else the variables.
   */
  static override fromEnv(given: { reuse: boolean } | object = process.env): Cluster {
    const { reuse } = Object(given);
    const env = typeof reuse === "boolean" ? { ...process.env, ...given } : given;
    const get = (name: string): string | undefined => Object(env)[name] || undefined;
    const [key, platform, profile] = ["CHANCERY_KEY", "CHANCERY_PLATFORM", "CHANCERY_PROFILE"].map(get);
    const shared = { urls: get("CHANCERY_URL"), root: get("CHANCERY_ROOT"), reuse: reuse === true };
    if (key) return new Cluster({ ...shared, key, clientId: get("CHANCERY_CLIENT_ID") });
    if (platform || profile) return new Cluster({ ...shared, ...(platform ? { platform } : { profile }) });
    throw new TypeError("no credential: set CHANCERY_KEY, CHANCERY_PLATFORM or CHANCERY_PROFILE");
  }
}

/**
 * Reads a profile's client.toml or an access file. Returns the nodes' URLs, a function that reads the root
 * certificates, and `path`: the file path in the setting that `name` selects.
 */
function readSettings(file: string, name: "identity" | "token_file" | "root") {
  const text = read(file, file);
  let settings: Record<string, unknown> = {};
  try {
    settings = parse(text);
  } catch {
    // Discard the parser's error: it quotes the file, which could be a private key passed by mistake.
  }
  const { endpoints, root, [name]: path } = settings;
  if (!Array.isArray(endpoints) || typeof root !== "string" || typeof path !== "string") {
    throw new ChanceryError(`${file} must be a TOML file with endpoints, root and ${name}`);
  }
  const at = dirname(file);
  return {
    urls: endpoints.map(String),
    root: pemOrFile(root, "root", "CERTIFICATE", at),
    // As in the command line, a token file is relative to the working directory.
    path: name === "token_file" ? resolve(path) : resolve(at, path),
  };
}

function identityAt(keyFile: string): { key: string; cert: string } {
  const stem = keyFile.replace(/\.[^./]*$/, "");
  const certificate = existsSync(`${stem}.crt`) ? `${stem}.crt` : `${stem}.pem`;
  return {
    key: pem(read(keyFile, keyFile), "PRIVATE KEY", keyFile),
    cert: pem(read(certificate, certificate), "CERTIFICATE", certificate),
  };
}

function pemOrFile(value: string, option: string, label: string, directory = "."): () => string {
  const [path, what] = [resolve(directory, value), `the cluster's ${option}`];
  const text = () =>
    value.includes("-----BEGIN") ? value : read(path, `${what}, which must be PEM or a path`);
  return () => pem(text(), label, what);
}

/** Never returns an empty string, for which Node.js would trust the system's roots. */
function pem(text: string, label: string, what: string): string {
  const blocks = pemBlocks(text, label);
  if (!blocks) throw new ChanceryError(`${what} has no ${label.toLowerCase()} in PEM`);
  return blocks;
}

/** Converts the key to PKCS #8. WebCrypto reads only that format, but OpenSSL also writes older ones. */
function pkcs8(pem: () => string): () => string {
  return () => {
    const text = pem();
    try {
      return createPrivateKey(text).export({ type: "pkcs8", format: "pem" }).toString();
    } catch {
      throw new ChanceryError("key or CHANCERY_KEY must be an unencrypted private key in PEM");
    }
  };
}

/**
 * Reads a text file. Errors mention `what` instead of `path`, because a user may have passed a secret as the
 * path by mistake.
 */
function read(path: string, what: string): string {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(readFileSync(path));
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    const why = code === "ERR_ENCODING_INVALID_ENCODED_DATA" ? "save it as UTF-8" : code;
    throw new ChanceryError(`cannot read ${what}: ${why}`);
  }
}

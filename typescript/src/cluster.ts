import { keyCredential, platformCredential, type Source } from "./credential.ts";
import { DirectTokens } from "./direct-tokens.ts";
import { NodeChecks } from "./node-checks.ts";
import { Nodes, type Send, sendWithFetch } from "./nodes.ts";
import type { Reuse } from "./reuse.ts";

/** The nodes' URLs, and one credential: `key` with `clientId`, or `platformToken`. */
export interface ClusterOptions {
  /** The URLs of the nodes or of a load balancer, as a list or separated by commas. */
  urls?: string | readonly string[] | undefined;
  /** A private key in PEM, whose public key was uploaded with `chancery agent public-key`. */
  key?: Source | undefined;
  /** The name of the key's agent or service. */
  clientId?: string | undefined;
  /**
   * Returns the current token from the workload's identity provider. It is called again when that token nears
   * expiry or is refused.
   */
  platformToken?: (() => string | Promise<string>) | undefined;
}

/**
 * A client that talks directly to the cluster's nodes. Pass it to `Auth` or `protect` to use them without a
 * workload agent. It caches tokens, so create it once. The constructor does no network I/O.
 */
export class Cluster {
  /** @internal */
  readonly nodes: Nodes;
  /** @internal */
  readonly tokens: DirectTokens;
  /** @internal */
  readonly checks: NodeChecks;
  /** @internal Only Node.js has it: other runtimes may freeze a process that still has calls to report. */
  reuse: Reuse | undefined;

  constructor(
    { urls = [], key, clientId, platformToken }: ClusterOptions,
    send = sendWithFetch as Send,
    usesMutualTls = false,
    readsTokenFile = false,
  ) {
    if ([usesMutualTls, key, platformToken].filter(Boolean).length !== 1) {
      throw new TypeError("a cluster needs either key or platformToken");
    }
    if (key && !clientId) throw new TypeError("a key also needs clientId or CHANCERY_CLIENT_ID");
    if (typeof key === "string" && !key.includes("-----BEGIN")) {
      throw new TypeError("this entry point reads no files: set key or CHANCERY_KEY to the key's PEM text");
    }
    const platform = platformToken && platformCredential(platformToken, readsTokenFile);
    this.nodes = new Nodes(urls, send);
    this.tokens = new DirectTokens(this.nodes, key && clientId ? keyCredential(key, clientId) : platform);
    this.checks = new NodeChecks(this.nodes, usesMutualTls ? undefined : this.tokens);
  }

  /**
   * Creates a `Cluster` from CHANCERY_URL, CHANCERY_KEY and CHANCERY_CLIENT_ID in `env`. It trusts the
   * runtime's root certificates.
   */
  static fromEnv(env: object): Cluster {
    const get = (name: string): string | undefined => Object(env)[name] || undefined;
    const key = get("CHANCERY_KEY");
    if (!key) throw new TypeError("set CHANCERY_KEY, CHANCERY_CLIENT_ID and CHANCERY_URL");
    return new Cluster({ urls: get("CHANCERY_URL"), key, clientId: get("CHANCERY_CLIENT_ID") });
  }

  /** @internal */
  static required(cluster: unknown): Cluster {
    if (cluster instanceof Cluster) return cluster;
    throw new TypeError("the option cluster must be a Cluster, such as the result of Cluster.fromEnv");
  }
}

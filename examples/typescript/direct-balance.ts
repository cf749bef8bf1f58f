// A client that gets its tokens from the nodes.

import { Auth, Cluster } from "@chancery/client";

const url = "http://localhost:8080/v1";
const auth = new Auth(url, "ledger:read", { cluster: Cluster.fromEnv() });
console.log(await (await auth.fetch(`${url}/balance`)).text());

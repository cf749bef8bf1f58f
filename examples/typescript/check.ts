// Checks the token in its argument, without a web framework.

import { Cluster, checker, Refusal } from "@chancery/client";

const token = process.argv[2];
const check = checker("http://localhost:8080/v1", "ledger:read", { cluster: Cluster.fromEnv() });
const result = await check({ token });
console.log(result instanceof Refusal ? `${result.status} ${result.code}` : result.subject);

// An Express service that checks tokens at the nodes, and reuses their verdicts.

import { Cluster, caller, protect } from "@chancery/client";
import express from "express";

const app = express();
const cluster = Cluster.fromEnv({ reuse: true });
app.use(protect("http://localhost:8080/v1", "ledger:read", { cluster }));
app.get("/v1/balance", (request, response) => {
  response.json({ owner: caller(request).subject, balance: 42 });
});
app.listen(8080, "localhost");

// Tests the package against a cluster of release 0.11.0, without a workload agent: `CHANCERY_BIN=…
// typescript/check.sh DIR released`.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Auth, Cluster, protect } from "../src/index.ts";
import { Authority } from "./authority.ts";
import { service } from "./fakes.ts";

const URL_OF_SERVICE = "https://ledger.example/v1";
const TOO_OLD = /the cluster is older than 0\.12\.0.*upgrade it, or use the workload agent/;
const authority = new Authority();

before(() => authority.start());
after(() => authority.end());

const credentials = {
  "a profile": () => new Cluster({ profile: authority.directService(URL_OF_SERVICE, "ledger") }),
  "a key": () =>
    Cluster.fromEnv(authority.keyVariables(authority.directAgent("https://other.example a").name)),
};
for (const [name, cluster] of Object.entries(credentials)) {
  test(`on 0.11.0, a service with ${name} answers 500 and logs that the cluster is too old`, async () => {
    const logged: string[] = [];
    const guard = protect(URL_OF_SERVICE, "", { cluster: cluster(), log: (it) => logged.push(it) });
    const response = await fetch(await service(guard), { headers: { authorization: "Bearer a" } });
    assert.equal(response.status, 500);
    assert.match(logged.join(), TOO_OLD);
  });
}

test("a client gets ordinary tokens, but fails if it asks for tool limits or a tenant", async () => {
  const cluster = new Cluster({ profile: authority.directAgent(`${URL_OF_SERVICE} read bearer`).profile });
  const auth = new Auth(URL_OF_SERVICE, "read", { cluster });
  assert.match((await auth.headers("GET", URL_OF_SERVICE)).authorization ?? "", /^DPoP /);
  await assert.rejects(auth.token({ tools: ["pay"] }), TOO_OLD);
  await assert.rejects(auth.token({ tenant: "acme" }), /not for the tenant acme/);
});

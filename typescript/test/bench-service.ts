// An empty `node:http` service, for benchmarks: `bare|jwt|protect URL JWKS SOCKET`.

import { createServer } from "node:http";
import { createLocalJWKSet, jwtVerify } from "jose";
import { type Handler, protect } from "../src/protect.ts";

const [mode = "", url = "", jwks = "", socket] = process.argv.slice(2);
const keys = createLocalJWKSet(JSON.parse(jwks));
const bare: Handler = (_, response) => response.end();
const jwt: Handler = async (request, response) => {
  await jwtVerify(request.headers.authorization?.slice("Bearer ".length) ?? "", keys, { audience: url });
  bare(request, response);
};
createServer({ bare, jwt, protect: protect(url).wrap(bare) }[mode]).listen(socket);

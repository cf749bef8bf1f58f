// Microsoft's Graph client for JavaScript. It makes one call for each line of its input, like programs.py.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

/** @type {typeof import("@microsoft/microsoft-graph-client")} */
const { Client } = createRequire(import.meta.url)("@microsoft/microsoft-graph-client");
const client = Client.init({ authProvider: (done) => done(null, process.env.API_KEY ?? null) });

const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
while (!(await lines.next()).done) {
  try {
    await client.api("/me/sendMail").post({ message: { subject: "Hello" } });
    console.log("sent");
  } catch (error) {
    console.log(String(error).replace(/\s+/g, " "));
  }
}

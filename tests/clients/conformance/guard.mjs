// `protect` of the TypeScript package in front of an MCP server on loopback.
//
// guard.mjs PORT SERVER-PORT URL
//
// The suite sends no tokens, so each request that has none gets one here.
import http from 'node:http';

import { Auth, protect } from '../../../typescript/src/index.ts';

const [port, serverPort, url] = process.argv.slice(2);
const auth = new Auth(url);
const guard = protect(url, 'tools:call');

http
  .createServer(async (request, response) => {
    request.headersDistinct.authorization ??= [`Bearer ${await auth.token()}`];
    if (!(await guard(request, response))) return;
    const { method, url: path, headers } = request;
    const onward = http.request({ host: '127.0.0.1', port: serverPort, method, path, headers }, (answer) => {
      response.writeHead(answer.statusCode, answer.headers);
      answer.pipe(response);
    });
    onward.on('error', () => response.destroy());
    response.on('close', () => onward.destroy());
    request.pipe(onward);
  })
  .listen(port, '127.0.0.1');

// The TypeScript package's client and service of the drill: program.mjs client|service URL.
import { createServer } from 'node:http';
import { setTimeout } from 'node:timers/promises';

import { Auth, protect } from '../../../typescript/src/index.ts';

const [mode, url] = process.argv.slice(2);
if (mode === 'service') {
  const server = createServer(protect(url, 'read').wrap((_, response) => response.end()));
  // Raise the keep-alive timeout, or the server would close the client's connection after the drill freezes
  // and resumes this process.
  server.keepAliveTimeout = 60_000;
  server.listen(Number(new URL(url).port), '127.0.0.1');
} else {
  for (const auth = new Auth(url); ; await setTimeout(100)) {
    try {
      const response = await auth.fetch(url);
      console.log('call:', response.status, await response.text());
    } catch (error) {
      console.log('call:', String(error));
    }
  }
}

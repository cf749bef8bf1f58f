// Anthropic's SDK, through its base URL variable and the proxy: a message, a stream, a refusal.
import assert from 'node:assert';
import Anthropic from '@anthropic-ai/sdk';

for (const client of [new Anthropic(), new Anthropic({ baseURL: 'https://api.anthropic.com' })]) {
  const messages = [/** @type {const} */ ({ role: 'user', content: 'Hello' })];
  const request = { model: 'test', max_tokens: 16, messages };
  const message = await client.messages.create(request);
  assert.deepEqual(message.content, [{ type: 'text', text: 'Hello, agent' }]);
  /** @type {string[]} */
  const texts = [];
  const stream = client.messages.stream(request);
  await stream.on('text', (text) => texts.push(text)).finalMessage();
  assert.deepEqual(texts, ['Hello, ', 'agent']);
  await assert.rejects(client.models.list(), (error) => {
    assert(error instanceof Anthropic.PermissionDeniedError);
    console.log(error.message);
    return true;
  });
}

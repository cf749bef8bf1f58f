// OpenAI's SDK, through its base URL variable and the proxy: a completion, a stream, a refusal.
import assert from 'node:assert';
import OpenAI from 'openai';

for (const client of [new OpenAI(), new OpenAI({ baseURL: 'https://api.openai.com/v1' })]) {
  const request = { model: 'test', messages: [/** @type {const} */ ({ role: 'user', content: 'Hello' })] };
  const completion = await client.chat.completions.create(request);
  assert.equal(completion.choices[0].message.content, 'Hello, agent');
  const texts = [];
  for await (const chunk of await client.chat.completions.create({ ...request, stream: true })) {
    texts.push(chunk.choices[0].delta.content);
  }
  assert.deepEqual(texts, ['Hello, ', 'agent']);
  await assert.rejects(client.models.list(), (error) => {
    assert(error instanceof OpenAI.PermissionDeniedError);
    console.log(error.message);
    return true;
  });
}

"""OpenAI's SDK, through its base URL variable and the proxy: a completion, a stream, a refusal."""

import openai
from openai.types.chat import ChatCompletionUserMessageParam

messages = [ChatCompletionUserMessageParam(role="user", content="Hello")]

for client in openai.OpenAI(), openai.OpenAI(base_url="https://api.openai.com/v1"):
    completion = client.chat.completions.create(model="test", messages=messages)
    assert completion.choices[0].message.content == "Hello, agent", completion
    chunks = client.chat.completions.create(model="test", messages=messages, stream=True)
    assert [chunk.choices[0].delta.content for chunk in chunks] == ["Hello, ", "agent"]
    try:
        client.models.list()
    except openai.PermissionDeniedError as error:
        assert isinstance(error.body, dict)
        print(error.body["message"])
    else:
        raise AssertionError("the call was not refused")

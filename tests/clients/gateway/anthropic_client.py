"""Anthropic's SDK, through its base URL variable and the proxy: a message, a stream, a refusal."""

import anthropic
from anthropic.types import MessageParam

messages: list[MessageParam] = [{"role": "user", "content": "Hello"}]

for client in anthropic.Anthropic(), anthropic.Anthropic(base_url="https://api.anthropic.com"):
    block = client.messages.create(model="test", max_tokens=16, messages=messages).content[0]
    assert block.type == "text" and block.text == "Hello, agent", block
    with client.messages.stream(model="test", max_tokens=16, messages=messages) as stream:
        assert list(stream.text_stream) == ["Hello, ", "agent"]
    try:
        client.models.list()
    except anthropic.PermissionDeniedError as error:
        print(error.response.json()["error"]["message"])
    else:
        raise AssertionError("the call was not refused")

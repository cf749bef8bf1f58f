"""Streams answers with the providers' SDKs, and prints how each ended.

    sdk_client.py chat|responses|websocket|messages SCRIPT [COUNT [chunked]]

With the script `padded`, it stops reading after the first event, until its standard input is closed.
With a count, it sends that many prompts of 400 KB at once.
"""

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import httpx2

api, script, *options = sys.argv[1:]
prompt = f"do-{script} {api} " + ("word " * 80_000 if options else "")


def hide_length(request: httpx2.Request) -> None:
    if "chunked" in options:
        del request.headers["Content-Length"]
        request.headers["Transfer-Encoding"] = "chunked"


http = httpx2.Client(event_hooks={"request": [hide_length]}, timeout=None)


def events() -> Iterator[object]:
    """A retry would hide a refusal."""
    if api == "messages":
        import anthropic

        with anthropic.Anthropic(http_client=http, max_retries=0).messages.stream(
            model="claude-opus-5-5", max_tokens=64_000, messages=[{"role": "user", "content": prompt}]
        ) as stream:
            yield from stream
        return
    import openai

    client = openai.OpenAI(http_client=http, max_retries=0)
    if api == "chat":
        yield from client.chat.completions.create(
            model="gpt-5", messages=[{"role": "user", "content": prompt}], stream=True
        )
    elif api == "responses":
        yield from client.responses.create(model="gpt-5", input=prompt, stream=True)
    else:
        with client.responses.connect() as connection:
            connection.response.create(model="gpt-5", input=prompt)
            for event in connection:
                if event.type == "error":
                    raise openai.OpenAIError(event.error.message)
                yield event


def ask(_: int) -> str:
    try:
        is_answered = False
        for event in events():
            if script == "padded":
                sys.stdin.read()
            is_answered |= api.upper() in str(event)
        return "answered" if is_answered else "empty"
    except Exception as error:
        return f"{type(error).__module__}.{type(error).__name__}: {error}"


count = int(options[0]) if options else 1
with ThreadPoolExecutor(count) as threads:
    print(*threads.map(ask, range(count)), sep="\n")

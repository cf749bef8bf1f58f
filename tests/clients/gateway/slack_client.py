"""Slack's SDK: a message, and a refusal."""

import os

from slack_sdk import WebClient
from slack_sdk.errors import SlackApiError

client = WebClient(token=os.environ["SLACK_BOT_TOKEN"])
posted = client.chat_postMessage(channel="C1", text="Hello")
assert posted["message"] == {"text": "Hello"}, posted
try:
    client.chat_delete(channel="C1", ts="1")
except SlackApiError as error:
    print(error)
else:
    raise AssertionError("the call was not refused")

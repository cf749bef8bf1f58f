// Posts to the channel in the first argument.
const { WebClient } = require("@slack/web-api");

const client = new WebClient(process.env.SLACK_BOT_TOKEN);
client.chat.postMessage({ channel: process.argv[2], text: "a&channel=b; c" }).catch((error) => {
  console.error(error.data ?? error);
  process.exit(1);
});

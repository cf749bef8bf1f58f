"""Makes one call with boto3 or the MCP SDK, and prints its result or its refusal.

usage: approval_client.py s3|mcp NUMBER
"""

import asyncio
import sys


def upload(number: int) -> None:
    import boto3  # type: ignore[import-untyped]
    from botocore.exceptions import ClientError  # type: ignore[import-untyped]

    s3, key, content = boto3.client("s3"), f"{number}.csv", b"a,b\n" * 100_000
    try:
        s3.put_object(Bucket="reports", Key=key, Body=content)
    except ClientError as error:
        print(error)
    else:
        assert s3.get_object(Bucket="reports", Key=key)["Body"].read() == content
        print("done")


async def search(number: int) -> None:
    from mcp import Client, MCPError

    async with Client("https://mcp.test/mcp") as client:
        assert [tool.name for tool in (await client.list_tools()).tools] == ["search"]
        try:
            result = await client.call_tool("search", {"limit": number})
        except MCPError as error:
            print(error)
        else:
            assert result.structured_content == {"result": f"{number} pages"}, result
            print("done")


if sys.argv[1] == "s3":
    upload(int(sys.argv[2]))
else:
    asyncio.run(search(int(sys.argv[2])))

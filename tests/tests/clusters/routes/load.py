"""Sends requests of all kinds through all nodes until its input ends. Then prints their numbers and the failures as JSON."""

import asyncio
import collections
import hashlib
import json
import sys

from clients import NODES, open_channel, open_session

URL = "https://app.test"
# Longer than a task waits for other clients than the proxies.
LONG_SECONDS, PARTS = 3, 15
counts, failures, tasks = collections.Counter(), [], set()


async def get(session, _):
    async with session.get(URL, raise_for_status=True) as response:
        tasks.add((await response.json())["task"])


async def post(session, _):
    async with session.post(URL, data="order", raise_for_status=True) as response:
        assert (await response.json())["body"] == "order"


async def download(session, _):
    async with session.get(f"{URL}/download?parts={PARTS}&size=50000&pause={LONG_SECONDS / PARTS}", raise_for_status=True) as response:
        assert len(await response.read()) == PARTS * 50000


async def send_slowly(part):
    for _ in range(PARTS):
        yield part
        await asyncio.sleep(LONG_SECONDS / PARTS)


async def upload(session, _):
    async with session.put(f"{URL}/upload", data=send_slowly(b"x" * 50000), raise_for_status=True) as response:
        assert await response.text() == hashlib.sha256(b"x" * 50000 * PARTS).hexdigest()


async def websocket(session, _):
    async with session.ws_connect(f"{URL}/socket") as connection:
        async for text in send_slowly("ping"):
            await connection.send_str(text)
            assert await connection.receive_str() == text


async def grpc_stream(_, channel):
    assert len([message async for message in channel.stream_stream("/test/Echo")(send_slowly(b"ping"))]) == PARTS


async def grpc_call(_, channel):
    assert [message async for message in channel.stream_stream("/test/Echo")(iter([b"one"]))] == [b"one"]


async def repeat(request, node, end):
    async with open_session(node) as session, open_channel(node, "rpc.test") as channel:
        while not end.done():
            try:
                await request(session, channel)
                counts[request.__name__] += 1
            except Exception as error:
                failures.append(f"{request.__name__} at {node}: {error!r}")
            await asyncio.sleep(0.05)


async def main():
    end = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
    print("started")
    await asyncio.gather(*(repeat(request, node, end) for request in (get, post, download, upload, websocket, grpc_stream, grpc_call) for node in NODES))
    print(json.dumps({"counts": counts, "failures": failures[:20], "tasks": len(tasks)}))


asyncio.run(main())

"""Client of a durable queue.

client.py ADDRESS publish TEXT    returns when the broker has confirmed the message
client.py ADDRESS read            prints the messages, and leaves them in the queue
"""

import sys

import pika

QUEUE = "entries"


def main(address: str, action: str, text: str = "") -> None:
    credentials = pika.PlainCredentials("shop", "correct-horse")
    with pika.BlockingConnection(pika.ConnectionParameters(address, credentials=credentials)) as connection:
        channel = connection.channel()
        channel.queue_declare(QUEUE, durable=True)
        if action == "publish":
            channel.confirm_delivery()
            persistent = pika.BasicProperties(delivery_mode=2)
            channel.basic_publish("", QUEUE, text.encode(), persistent, mandatory=True)
            return
        # Without an acknowledgement, the messages return to the queue when the channel is closed.
        while (body := channel.basic_get(QUEUE)[2]) is not None:
            print(body.decode())


main(*sys.argv[1:])

"""Clients that reach any host name at a given node, and trust the cluster's authority."""

import os
import socket
import ssl
import subprocess

import aiohttp
import grpc

NODES = os.environ["NODES"].split(",")


def wharf(*arguments):
    return subprocess.run([os.environ["WHARF"], *arguments], check=True, capture_output=True, text=True).stdout


AUTHORITY = wharf("certificate", "authority")
TLS = ssl.create_default_context(cadata=AUTHORITY)
TLS.verify_flags |= ssl.VERIFY_X509_STRICT


class Resolver(aiohttp.ThreadedResolver):
    def __init__(self, node):
        super().__init__()
        self.node = node

    async def resolve(self, host, port=0, family=socket.AF_INET):
        return [{"hostname": host, "host": self.node, "port": port, "family": socket.AF_INET, "proto": 0, "flags": 0}]


def open_session(node):
    session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(resolver=Resolver(node), ssl=TLS), cookie_jar=aiohttp.DummyCookieJar())
    # aiohttp would hide a broken connection by repeating the request.
    assert session._retry_connection
    session._retry_connection = False
    return session


def open_channel(node, host):
    options = [("grpc.ssl_target_name_override", host), ("grpc.default_authority", host), ("grpc.enable_retries", 0)]
    return grpc.aio.secure_channel(f"ipv4:{node}:443", grpc.ssl_channel_credentials(AUTHORITY.encode()), options)

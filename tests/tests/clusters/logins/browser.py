#!/usr/bin/env python3
"""Stands for a browser in which alice logs in. Its argument is the provider's page."""

import socket
import ssl
import sys
from urllib.error import HTTPError
from urllib.parse import parse_qsl, urlsplit
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

page = sys.argv[1]
redirect = dict(parse_qsl(urlsplit(page).query))["redirect_uri"]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.load_default_certs()
opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
# Neither a silent connection nor the result of another login may disturb this one.
silent = socket.create_connection(("127.0.0.1", urlsplit(redirect).port))
try:
    opener.open(f"{redirect}?code=other&state=other")
except HTTPError:
    pass
opener.open(page, b"sub=alice")

"""Pays with the library that the first argument names. See type client for the others, and for the output."""
import os
import pathlib
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

library, url, password, amount, *orders = sys.argv[1:]
__import__({"zeep": "zeep", "suds": "suds.client", "xmlrpc": "xmlrpc.client"}[library])  # before the threads start
WSDL = pathlib.Path(__file__).with_name("soap") / "erp.wsdl"
AUTH = os.environ.get("AUTH")


def with_zeep(order):
    import zeep, zeep.wsa, zeep.wsse
    client = zeep.Client(str(WSDL), plugins=[zeep.wsa.WsAddressingPlugin()])
    if AUTH == "basic":
        client.transport.session.auth = ("ann", password)
    elif AUTH == "negotiate":
        client.transport.session.headers["Authorization"] = f"Negotiate {password}.{uuid.uuid4()}"
    else:
        WSU = zeep.wsse.utils.WSU
        client.wsse = zeep.wsse.UsernameToken("ann", password, timestamp_token=WSU.Timestamp(WSU.Created(datetime.now().isoformat())))
    return client.create_service("{urn:erp}PaymentsBinding", url).pay(orderNo=order, amount=amount)


def with_suds(order):
    import suds.client, suds.wsse
    client = suds.client.Client(WSDL.as_uri(), location=url, cache=None)
    if AUTH == "basic":
        client.set_options(username="ann", password=password)  # sent only after a 401
    else:
        token, security = suds.wsse.UsernameToken("ann", password), suds.wsse.Security()
        token.setnonce()
        token.setcreated()
        security.tokens += [token, suds.wsse.Timestamp()]
        client.set_options(wsse=security)
    return client.service.pay(order, amount)


def with_xmlrpc(order):
    import xmlrpc.client
    post = (1, "ann", password, {"post_title": order, "post_content": amount, "post_status": "publish"})
    server = xmlrpc.client.ServerProxy(url)
    if order == "batch":
        return server.system.multicall([{"methodName": "wp.newPost", "params": post}])
    if order == "upload":
        return server.demo.sayHello(xmlrpc.client.Binary(bytes(2 << 20)))
    if order == "two methods":  # WordPress would answer "Hello!", which would count as the post's success
        import urllib.request
        call = xmlrpc.client.dumps(post, "wp.newPost").replace("</params>", "</params><x><methodName>demo.sayHello</methodName></x>")
        return urllib.request.urlopen(url, call.encode()).read()
    return server.wp.newPost(*post)


def pay(order):
    try:
        result = f"ok {globals()['with_' + library](order)}"
    except Exception as error:
        result = f"error {error!r} {getattr(error, 'detail', '')!r}"
    return f"{order}\t{result}"


with ThreadPoolExecutor(len(orders)) as pool:
    print(*pool.map(pay, orders), sep="\n")

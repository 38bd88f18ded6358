import functools
import hashlib
import json
import uuid

from django.core.handlers.exception import response_for_exception
from django.db import connection, transaction
from django.http import HttpResponse, RawPostDataException

HEADER = "Idempotency-Operation"


def once(caller):
    """Run a view at most once for each operation ID, and otherwise repeat its committed response.

    Apply it directly inside authentication, so that it includes validation. caller(request) names the authenticated
    client. With Django REST framework, apply it to the view's post or create method with method_decorator.

    The view must write only to the default database, and must not stream. A 4xx response undoes its writes and is still
    committed as the result, without its cookies. After a 5xx response, nothing is committed. An exception does not
    reach any middleware's process_exception, so turn your own exceptions into responses inside the view.
    """

    def decorator(view):
        @functools.wraps(view)
        def wrapper(request, *args, **kwargs):
            id = request.headers.get(HEADER) or uuid.uuid4().hex
            target = json.dumps([str(caller(request)), request.method, request.get_full_path()])
            digest = hashlib.sha256(target.encode() + _body(request)).hexdigest()
            return _run_once(id, digest, lambda: _respond(view, request, *args, **kwargs))

        return wrapper

    return decorator


def _body(request):
    try:
        return request.body
    except RawPostDataException:  # a CSRF check has parsed it
        return repr(getattr(request, "data", request.POST)).encode()


def _run_once(id, digest, handle):
    # A commit that fails raises an exception, so the response is a 500 without the ID.
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("INSERT INTO operations (id, digest) VALUES (%s, %s) ON CONFLICT DO NOTHING", [id, digest])
        cursor.execute("SELECT digest, status, headers, body FROM operations WHERE id = %s FOR UPDATE", [id])
        stored_digest, status, headers, body = cursor.fetchone()
        if stored_digest != digest:
            return HttpResponse("The operation ID belongs to another request.\n", status=422)
        if status is not None:
            response = HttpResponse(bytes(body), status=status, headers=json.loads(headers))
        else:
            response = _in_savepoint(handle)
            if response.status_code >= 500:
                transaction.set_rollback(True)
                return response
            result = [response.status_code, json.dumps(dict(response.headers)), response.content]
            cursor.execute("UPDATE operations SET status = %s, headers = %s, body = %s WHERE id = %s", [*result, id])
    response[HEADER] = id
    return response


def _in_savepoint(handle):
    with transaction.atomic():
        response = handle()
        if response.status_code >= 400:
            transaction.set_rollback(True)
        elif transaction.get_rollback():
            raise transaction.TransactionManagementError("The view succeeded, but a database error has undone its writes.")
        return response


def _respond(view, request, *args, **kwargs):
    """Return the view's complete response, even if it raises an exception such as a validation error."""
    api = getattr(request, "parser_context", {}).get("view")  # set by Django REST framework
    try:
        response = view(request, *args, **kwargs)
    except Exception as error:
        response = api.handle_exception(error) if api else response_for_exception(request, error)
    if api:
        response = api.finalize_response(request, response)
    return response.render() if hasattr(response, "render") else response

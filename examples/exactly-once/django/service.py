"""A sample payments service that uses once. It connects to DATABASE_URL and listens on PORT."""

import json
import os
from urllib.parse import urlsplit

import django
from django.conf import settings

url = urlsplit(os.environ["DATABASE_URL"])
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="sample",
    DATABASES={"default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": url.hostname, "PORT": url.port, "USER": url.username, "PASSWORD": url.password, "NAME": url.path[1:],
    }},
    REST_FRAMEWORK={"DEFAULT_AUTHENTICATION_CLASSES": [], "UNAUTHENTICATED_USER": None},
)
django.setup()

from django.core.management import call_command
from django.db import IntegrityError, connection
from django.http import JsonResponse
from django.urls import path
from django.utils.decorators import method_decorator
from django.views.decorators.http import require_POST
from rest_framework import serializers
from rest_framework.response import Response
from rest_framework.views import APIView

from once import once


def account(request):
    return request.headers.get("X-Account", "")  # authenticated by the gateway


def debit(name, amount, reference=None):
    """Return the status and body of the response."""
    with connection.cursor() as cursor:
        try:
            cursor.execute("INSERT INTO payments VALUES (%s, %s, %s)", [name, reference, amount])
        except IntegrityError:
            return 400, {"error": "exists"}
        cursor.execute("UPDATE accounts SET balance = balance - %s WHERE name = %s RETURNING balance", [amount, name])
        row = cursor.fetchone()
    return (201, {"balance": row[0]}) if row and row[0] >= 0 else (402, {"error": "declined"})


@require_POST
@once(account)
def pay(request):
    try:
        payment = json.loads(request.body)
        amount = payment["amount"]
    except (ValueError, KeyError, TypeError):
        amount = None
    if type(amount) is not int or not 0 < amount < 2**31:
        return JsonResponse({"error": "invalid"}, status=400)
    status, body = debit(account(request), amount, payment.get("reference"))
    return JsonResponse(body, status=status)


class Payment(serializers.Serializer):
    amount = serializers.IntegerField(min_value=1, max_value=2**31 - 1)
    reference = serializers.CharField(max_length=64, required=False)


class Payments(APIView):
    """The same operation with Django REST framework."""

    @method_decorator(once(account))
    def post(self, request):
        payment = Payment(data=request.data)
        payment.is_valid(raise_exception=True)
        status, body = debit(account(request), **payment.validated_data)
        return Response(body, status=status)


urlpatterns = [path("v2/payments", pay), path("api/v2/payments/", Payments.as_view())]

if __name__ == "__main__":
    call_command("runserver", "127.0.0.1:" + os.environ.get("PORT", "3000"), use_reloader=False)

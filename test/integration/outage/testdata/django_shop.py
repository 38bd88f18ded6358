"""The payments API of shop.py, written with Django."""

import os
from urllib.parse import urlsplit

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path

url = urlsplit(os.environ["DATABASE_URL"])
settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "HOST": url.hostname,
            "PORT": url.port,
            "USER": url.username,
            "PASSWORD": url.password,
            "NAME": url.path[1:],
        }
    },
)


def pay(request):
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO payments VALUES (%s)", [request.POST["item"]])
    return HttpResponse("paid", status=201)


urlpatterns = [path("pay", pay), path("health", lambda request: HttpResponse("ok"))]
app = get_wsgi_application()

"""A Django site that requires HTTPS. It responds with the user that its gateway has named."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import re_path

settings.configure(
    ALLOWED_HOSTS=["*"],
    MIDDLEWARE=["django.middleware.security.SecurityMiddleware"],
    ROOT_URLCONF=__name__,
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
    SECURE_REDIRECT_EXEMPT=["^static/"],
    SECURE_SSL_REDIRECT=True,
)
urlpatterns = [re_path("", lambda request: HttpResponse(request.headers.get("X-Forwarded-User", "anonymous")))]
app = get_wsgi_application()

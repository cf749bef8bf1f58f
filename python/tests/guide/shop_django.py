"""The Django service of docs/python.md, with its settings, URLs and `wsgi.py` in one file."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path

from chancery import Cluster, caller, wsgi


def orders(request: HttpRequest) -> HttpResponse:
    return HttpResponse(f"3 orders for {caller().subject}")


urlpatterns = [path("orders", orders)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["localhost"])

cluster = Cluster.from_env(reuse=True)
application = wsgi.protect(get_wsgi_application(), "http://localhost:8000", "read", cluster=cluster)

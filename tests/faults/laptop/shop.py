"""A Django application that counts its orders in PostgreSQL."""
import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path

DATABASE = {"ENGINE": "django.db.backends.postgresql", "HOST": "db", "NAME": "postgres", "USER": "postgres"}
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["shop.example.com"],
    DATABASES={"default": DATABASE | {"PASSWORD": os.environ.get("DB_PASSWORD")}},
    TIME_ZONE=None,
    USE_I18N=False,
)


def order(request):
    with connection.cursor() as cursor:
        cursor.execute("create table if not exists orders (id serial); insert into orders default values returning id")
        return HttpResponse(f"order {cursor.fetchone()[0]}")


urlpatterns = [path("", lambda request: HttpResponse("first edition")), path("order", order)]
application = get_wsgi_application()

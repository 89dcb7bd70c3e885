"""Configures the default client from the LESSOR setting."""

import inspect
from collections.abc import Mapping

from django.apps import AppConfig
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed

from ...client.errors import BadRequest
from ...client.shared.settings import configure


class LessorConfig(AppConfig):
    name = "lessor.adapters.django"
    label = "lessor"

    def ready(self) -> None:
        if hasattr(settings, "LESSOR"):  # otherwise the project may have called `configure` itself
            _configure(settings.LESSOR)
        setting_changed.connect(_on_setting_changed)


def _on_setting_changed(*, setting: str, value: object, **_: object) -> None:
    if setting == "LESSOR":
        _configure({} if value is None else value)


def _configure(options: object) -> None:
    known = [name.upper() for name in inspect.signature(configure).parameters]
    if not isinstance(options, Mapping):
        raise ImproperlyConfigured('LESSOR must be a dict, such as {"ENDPOINTS": "tcp://127.0.0.1:7411"}')
    if unknown := [key for key in options if key not in known]:
        raise ImproperlyConfigured(f"LESSOR has the unknown key {unknown[0]!r}; the keys are {', '.join(known)}")
    try:
        configure(**{key.lower(): value for key, value in options.items()})
    except BadRequest as error:
        raise ImproperlyConfigured(f"LESSOR: {error}") from None

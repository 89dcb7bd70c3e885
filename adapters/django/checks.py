"""The checks that the client makes wherever Django is set up, with or without the app. See `DjangoChecks`."""

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from .once import refuse_once_in_task, refuse_once_in_thread

__all__ = ["check_settings", "refuse_once_in_task", "refuse_once_in_thread"]

_APP = "lessor.adapters.django"


def check_settings() -> None:
    """Only the app reads the LESSOR setting, so without it the locks would go to another cluster or namespace."""
    if not hasattr(settings, "LESSOR") or any(app.startswith(_APP) for app in settings.INSTALLED_APPS):
        return
    if not (apps.apps_ready and apps.is_installed(_APP)):  # the project may have a subclass of its configuration
        raise ImproperlyConfigured(f'the LESSOR setting has no effect without the app; add "{_APP}" to INSTALLED_APPS')

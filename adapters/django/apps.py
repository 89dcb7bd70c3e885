"""Configures the default client from the LESSOR setting, and checks the databases."""

from collections.abc import Iterable, Mapping
from typing import Any

from django.apps import AppConfig
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import connections, router

from ...client.errors import BadRequest
from ...client.shared.settings.client_config import join_endpoints
from ...client.shared.settings.configuration import configure
from ...client.shared.settings.inheritance import setting_up
from ...client.shared.settings.location import (
    NAMESPACE_VARIABLE,
    check_agreement,
    current_settings,
    find_url_namespace,
    resolve,
    store_settings,
)
from ...platforms.signatures import read_signature
from .connection import DbApiConnection, guard_for
from .internals import check_internals


class LessorConfig(AppConfig):
    name = "lessor.adapters.django"
    label = "lessor"

    def ready(self) -> None:
        if hasattr(settings, "LESSOR"):  # otherwise the project may have called `configure` itself
            with setting_up():
                _configure(settings.LESSOR, may_override_url=False)
        setting_changed.connect(_on_setting_changed)
        checks.register(_check_databases)  # not with the database tag, which a plain `check` may skip
        checks.register(_check_servers, checks.Tags.database)
        checks.register(_check_namespace)


def _check_namespace(**_: object) -> list[Any]:
    """Report a setting with the name of the environment variable, since ignoring it would silently move the locks."""
    used = resolve(current_settings()).namespace
    if (wanted := getattr(settings, NAMESPACE_VARIABLE, None)) in (None, "", used):
        return []
    message = f"lessor does not read the setting {NAMESPACE_VARIABLE}, so its locks use the namespace {used!r}."
    return [checks.Warning(message, hint=f'Set LESSOR = {{"NAMESPACE": {wanted!r}}}.', id="lessor.W001")]


def _check_databases(**_: object) -> list[Any]:
    """Check each database that gets a fence table, without connecting to it."""
    errors = []
    for alias in filter(_has_fence_table, connections):
        try:
            guard_for(connections[alias])
            check_internals(connections[alias])
        except (BadRequest, ImproperlyConfigured) as error:
            hint = (
                "If it needs no locked transactions, have a router's allow_migrate return False for the app 'lessor'."
            )
            errors.append(checks.Error(f"DATABASES[{alias!r}]: {error}", hint=hint, id="lessor.E001"))
    return errors


def _check_servers(databases: Iterable[str] | None = None, **_: object) -> list[Any]:
    """Check the databases that `migrate` or `check --database` may connect to."""
    errors = []
    for alias in filter(_has_fence_table, databases or ()):
        if (connection := connections[alias]).vendor == "mysql":
            try:
                guard_for(connection).check_server(DbApiConnection(connection))
            except BadRequest as error:
                errors.append(checks.Error(f"DATABASES[{alias!r}]: {error}", id="lessor.E002"))
    return errors


def _has_fence_table(alias: str) -> bool:
    # Before 4.1, Django fills in a database's defaults only when it is first used.
    is_placeholder = connections.settings[alias].get("ENGINE") in (None, "", "django.db.backends.dummy")
    return not is_placeholder and bool(router.allow_migrate(alias, LessorConfig.label))


def _on_setting_changed(*, setting: str, value: object, **_: object) -> None:
    if setting == "LESSOR":
        store_settings(None)  # a test replaces them on purpose
        _configure({} if value is None else value, may_override_url=True)


def _configure(options: object, *, may_override_url: bool) -> None:
    known = [name.upper() for name in read_signature(configure).parameters]
    if not isinstance(options, Mapping):
        raise ImproperlyConfigured('LESSOR must be a dict, such as {"ENDPOINTS": "lessor://127.0.0.1:7411/shop"}')
    if unknown := [key for key in options if key not in known]:
        raise ImproperlyConfigured(f"LESSOR has the unknown key {unknown[0]!r}; the keys are {', '.join(known)}")
    try:
        configure(**{key.lower(): value for key, value in options.items()})
        if (namespace := options.get("NAMESPACE")) and not may_override_url:
            endpoints = options.get("ENDPOINTS")
            in_url = find_url_namespace(None if endpoints is None else join_endpoints(endpoints))
            check_agreement(in_url, "NAMESPACE", namespace)
    except BadRequest as error:
        raise ImproperlyConfigured(f"LESSOR: {error}") from None

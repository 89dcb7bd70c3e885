"""A response of the monitoring port."""

from http import HTTPStatus
from typing import NamedTuple


class Page(NamedTuple):
    body: bytes
    status: HTTPStatus = HTTPStatus.OK
    content_type: str = "text/plain; charset=utf-8"

"""A site with the manual's view for Flask, and a view around each example that belongs to no framework."""

import configuration  # noqa: F401 - it calls lessor.configure
import shop
from carts import carts
from flask import Flask
from oauth import access_token
from once_guide import charge, handle
from pages import page
from partner import call_partner

app = Flask(__name__)
app.register_blueprint(carts)
for name, view in {
    "free": lambda: "",
    "oauth": lambda: access_token("ann"),
    "page": lambda: page("home"),
    "partner": lambda: call_partner() or "",
    "webhook": lambda: str(handle(1)),
    "charge": lambda: charge("k1", 5),
}.items():
    app.add_url_rule(f"/{name}", name, view, methods=["GET", "POST"])
shop.report_ready()

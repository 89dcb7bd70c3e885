# shop/async_checkout.py
import json
import re

from asgiref.sync import sync_to_async
from django.db import transaction
from django.db.models import F
from django.http import JsonResponse
from shop import payments  # your own code
from shop.models import Account

import lessor


@lessor.aio.once(
    lambda account_id, key: ("top-up", account_id, key),
    keep="1d",
    timeout=2,
    replay=True,
    fingerprint=lambda amount: amount,
    shield=True,
)
async def top_up(account_id, key, amount):
    charge_id = await sync_to_async(payments.charge)(account_id, amount, idempotency_key=key)
    await Account.objects.filter(pk=account_id).aupdate(balance=F("balance") + amount)
    return {"charge": charge_id}


@transaction.non_atomic_requests  # only needed with ATOMIC_REQUESTS
async def pay_async(request, account_id):
    key = request.headers.get("Idempotency-Key", "")
    if not re.fullmatch("[!-~]{1,100}", key):
        return JsonResponse({"error": "send a valid Idempotency-Key"}, status=400)
    try:
        return JsonResponse(await top_up(account_id, key, json.loads(request.body)["amount"]), status=201)
    except lessor.FingerprintDiffers:
        return JsonResponse({"error": "this key belongs to another payment"}, status=422)
    except lessor.LeaseLost:
        return JsonResponse({"error": "the outcome is not known yet; retry with the same key"}, status=503)
    except lessor.ResultNotStored:
        return JsonResponse({"error": "this payment was made, but its response was not kept"}, status=410)

# chores.py
import shop

import lessor

handlers = {"mail": shop.send_mail, "billing": shop.send_invoices, "search": shop.update_index}
lessor.spread("chores", list(handlers), lambda shard: handlers[shard.name](shard))

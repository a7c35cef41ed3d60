"""An inventory that never sells the same item twice, however many clients sell concurrently."""

import dualmode


class SoldOutError(Exception):
    """The article is out of stock."""


async def sell(etcd: dualmode.AsyncClient, article: str) -> int:
    """Sell one item and return how many are left. Raises SoldOutError."""

    async def take_one(stm: dualmode.AsyncSTM) -> int:
        found = await stm.get(f"stock/{article}")
        if found is None or found.text == "0":
            raise SoldOutError(article)
        left = int(found.text) - 1
        stm.put(found.key, str(left))
        return left

    return await etcd.run_transaction(take_one, timeout=60)

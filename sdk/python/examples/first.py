import psycopg

import unanimo

stock = psycopg.connect("postgres://postgres@127.0.0.1/stock", autocommit=True)
billing = psycopg.connect("postgres://postgres@127.0.0.1/billing", autocommit=True)
stock.execute("create table if not exists shipments (id int, item text)")
billing.execute("create table if not exists invoices (id int, cents int)")


def order(transaction: unanimo.Transaction) -> str:
    with unanimo.psycopg(stock, "stock"):
        stock.execute("insert into shipments values (7, 'lamp')")
    with unanimo.psycopg(billing, "billing"):
        billing.execute("insert into invoices values (7, 1900)")
    return "one lamp for 19.00"


print(unanimo.interact(order, key="order-7").result)

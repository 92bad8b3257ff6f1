#!/usr/bin/env python3
"""Writes the Parquet files of the tests into the current folder. Needs: pip install pandas pyarrow polars duckdb"""
import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq

# A filtered frame stores its index, and a column of integers with a gap becomes floats.
pd.DataFrame(
    {
        "Key": [7, None],
        "BODY": [{"total": 12}, {"total": 13}],
        "Dedup ID": [1, 2],
        "ttl": pd.to_timedelta([60, 1.5], unit="s"),
        "created_at": pd.to_datetime(["2026-01-02 03:04:05", None]),
    },
    index=pd.Index([9, 4], name="row"),
).to_parquet("typed.parquet", write_statistics=False)

duckdb.sql("COPY (FROM (VALUES ('a', INTERVAL 1 DAY), ('b', INTERVAL 1 MONTH)) AS t(body, ttl)) TO 'months.parquet'")
duckdb.sql("COPY (SELECT 'a' AS body, TIME '00:01:00' AS ttl) TO 'time-of-day.parquet'")

# A RangeIndex is only in the metadata, which a part of the table keeps unchanged.
ranged = pa.Table.from_pandas(pd.DataFrame({"body": ["a", "b", "c"]}, index=pd.RangeIndex(30, 5, -10, name="key")))
pq.write_table(ranged, "range-index.parquet", row_group_size=2)
pq.write_table(ranged.slice(2), "range-index-part.parquet")

headers = pa.array([[("a", "1"), ("a", "2")]], pa.map_(pa.string(), pa.string()))
pq.write_table(pa.table({"body": ["a"], "headers": headers}), "repeated-header.parquet")

# One ordinary table, written by each tool.
orders = duckdb.sql(r"""FROM (VALUES
    (9007199254740993, {'name': 'Zoë'}, 12.50, 'inf'::DOUBLE, DATE '2026-01-02', ['a'], '\xFF\x00'::BLOB),
    (2, NULL, NULL, 0.1, NULL, [], 'ok'::BLOB)
) AS t(id, customer, total, score, day, tags, payload)""")
orders.write_parquet("orders-duckdb.parquet")
pl.read_parquet("orders-duckdb.parquet").write_parquet("orders-polars.parquet")
pd.read_parquet("orders-duckdb.parquet").to_parquet("orders-pandas.parquet", index=True, write_statistics=False)
duckdb.sql("""COPY (SELECT 'infinity'::DATE AS until, ['-infinity'::TIMESTAMP] AS since, ['nan'::FLOAT] AS scores)
    TO 'not-finite.parquet'""")

#!/usr/bin/env python3
"""Writes the files of table_test.go with the real tools, into the current folder.

    pip install pandas pyarrow fastparquet polars duckdb pyspark   # Spark needs Java
    python generate.py [arrow] [pandas] [polars] [duckdb] [spark]
"""
import datetime as dt
import glob
import shutil
import sys
import tempfile
import uuid
from decimal import Decimal

AT = dt.datetime(2026, 1, 2, 3, 4, 5, 678000)
MINUTE = dt.timedelta(seconds=60)


def arrow():
    import numpy as np
    import pyarrow as pa
    import pyarrow.parquet as pq

    def two(value, kind):
        return pa.array([value, None], kind)

    columns = {
        "int8": two(-8, pa.int8()),
        "uint32": two(2**32 - 1, pa.uint32()),
        "uint64": two(2**63 + 5, pa.uint64()),
        "half": pa.array(np.array([-1.5, 0], np.float16), mask=np.array([False, True])),
        "float": two(0.1, pa.float32()),
        "large": two(2.0**60, pa.float64()),
        "nan": two(float("nan"), pa.float64()),
        "decimal": two(Decimal("-0.050"), pa.decimal128(20, 3)),
        "date": two(AT.date(), pa.date32()),
        "time_ms": two(AT.time(), pa.time32("ms")),
        "time_ns": two(AT.time(), pa.time64("ns")),
        "local_ms": two(AT, pa.timestamp("ms")),
        "before_1970": two(-1, pa.timestamp("us", "UTC")),
        "zoned_ns": two(1767323045000000001, pa.timestamp("ns", "Europe/Berlin")),
        "seconds": two(MINUTE, pa.duration("s")),
        "millis": two(MINUTE, pa.duration("ms")),
        "nanos": two(-1500000001, pa.duration("ns")),
        "uuid": two(uuid.UUID(int=0x0123456789ABCDEF0123456789ABCDEF).bytes, pa.uuid()),
        "json": two('{"a": 1}', pa.json_()),
        "bytes": two(b"\xff\x00", pa.binary()),
        "blobs": two([b"\xff"], pa.list_(pa.binary())),
        "nothing": pa.nulls(2),
        "lists": two([[1, None], [], None, [2]], pa.list_(pa.list_(pa.int32()))),
        "map": two([(2, MINUTE), (1, None)], pa.map_(pa.int32(), pa.duration("us"))),
        "struct": two(
            {"z": [{"d": AT.date(), "t": ["<a>", "b"]}, {"d": None, "t": []}], "a": True},
            pa.struct([("z", pa.list_(pa.struct([("d", pa.date32()), ("t", pa.list_(pa.string()))]))), ("a", pa.bool_())]),
        ),
    }
    pq.write_table(pa.table(columns), "arrow.parquet", write_statistics=False, use_dictionary=False, compression="none")


def pandas():
    import pandas as pd

    frame = pd.DataFrame({"ttl": [MINUTE], "kind": pd.Categorical(["new"])}, index=pd.Index([7], name="n"))
    frame.to_parquet("fastparquet.parquet", engine="fastparquet")
    frame.assign(month=pd.period_range("2026-01", periods=1, freq="M")).to_parquet("pandas.parquet", index=True)


def polars():
    import polars as pl

    pl.DataFrame({"ttl": [MINUTE], "at": [AT], "waits": [[MINUTE]]}).with_columns(
        wide=pl.lit(-(2**100), pl.Int128), kind=pl.lit("new", pl.Enum(["old", "new"]))
    ).write_parquet("polars.parquet")


def duckdb():
    import duckdb

    duckdb.sql("""COPY (SELECT
        INTERVAL '1 day 1.5 seconds' AS days, INTERVAL 2 MONTH AS months, 12.50::DECIMAL(4, 2) AS small, 200::UTINYINT AS tiny,
        '01234567-89ab-cdef-0123-456789abcdef'::UUID AS uuid, 'new'::ENUM('old', 'new') AS kind, 'infinity'::DATE AS forever,
        TIMESTAMP_NS '2026-01-02 03:04:05.000000001' AS nanos, {'j': to_json({'total': 12}), 'm': MAP {'a': 'b'}} AS nested,
        NULL AS nothing, 5::VARIANT AS variant
    ) TO 'duckdb.parquet'""")


def spark():
    from pyspark.sql import SparkSession

    session = (
        SparkSession.builder.master("local[1]").config("spark.ui.enabled", "false").config("spark.driver.host", "127.0.0.1")
        .config("spark.driver.bindAddress", "127.0.0.1").config("spark.sql.session.timeZone", "UTC").getOrCreate()
    )
    frame = session.sql("""SELECT
        TIMESTAMP '2026-01-02 03:04:05.678' AS at, INTERVAL 60 SECONDS AS ttl, INTERVAL 2 MONTHS AS months, -12.50 AS price,
        array(INTERVAL 1 DAY) AS waits, array(named_struct('a', 1)) AS items, map('a', 'b') AS headers""")
    for name, legacy in [("spark", "false"), ("spark-legacy", "true")]:
        session.conf.set("spark.sql.parquet.writeLegacyFormat", legacy)
        with tempfile.TemporaryDirectory() as folder:
            frame.write.mode("overwrite").parquet(folder)
            shutil.copy(glob.glob(folder + "/part-*")[0], name + ".parquet")


for tool in [arrow, pandas, polars, duckdb, spark]:
    if tool.__name__ in sys.argv[1:] or len(sys.argv) == 1:
        tool()

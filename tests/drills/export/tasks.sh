# shellcheck shell=bash

## Export 10 million calls while the exporter and nodes are killed, query them with DuckDB and ClickHouse, and measure the exporter: RECORDS=…
drill-export() {
    need binary
    build_optimized --bin drill-export
    with_binary tests/drills/export/run.sh "$TARGET" "${RECORDS:-10000000}" duckdb chdb
}

## Run the export drill with 20,000 calls and DuckDB only
drill-export-quick() {
    build_optimized --bin chancery --bin drill-export
    tests/drills/export/run.sh "$TARGET" 20000 duckdb
}

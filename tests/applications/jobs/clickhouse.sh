cat >config.xml <<END
<clickhouse>
    <send_crash_reports><enabled>false</enabled></send_crash_reports>
    <s3><use_environment_credentials>false</use_environment_credentials></s3>
    <openSSL><client><caConfig>$AUTHORITY</caConfig></client></openSSL>
</clickhouse>
END

# One engine runs all statements, because chDB keeps a disk's metadata in a temporary directory.
mkfifo statement result
python - <<'END' &
from pathlib import Path
from chdb.session import Session

with Session("clickhouse?config-file=config.xml") as session:
    while True:
        statement = Path("statement").read_text()
        with open("result", "w") as result:
            try:
                print(session.query(statement, "CSV"), "done", sep="", file=result)
            except Exception as error:
                print(statement, error, flush=True)  # The job ends before a traceback is printed.
END

sql() {
    for statement; do
        echo "$statement" >statement
        cat result >rows
        [ "$(tail -n 1 rows)" = done ]
        head -n -1 rows
    done
}
sql "CREATE DATABASE app" "USE app"
digest="SELECT count(), sum(cityHash64(id, payload)) FROM"

# Packed parts, short first timeouts and prefetching can each make ClickHouse hang up in a download.
# SOS counts that as status 499.
finish_every_download() {
    sql "SET s3_use_adaptive_timeouts = 0, remote_filesystem_read_prefetch = 0,
             allow_prefetched_read_pool_for_remote_filesystem = 0"
    sed -i 's/type = s3, /&use_adaptive_timeouts = 0, /' table.sql
    sed -i 's/^SETTINGS /&min_bytes_for_full_part_storage = 0, /' table.sql
}

store() {
    sql "$(<table.sql)" \
        "CREATE TABLE local ENGINE = Log AS
         SELECT number AS id, randomString(400) AS payload FROM numbers(100000)" \
        "INSERT INTO events SELECT * FROM local WHERE id % 2 = 0" \
        "INSERT INTO events SELECT * FROM local WHERE id % 2 = 1"
}

change() {
    sql "OPTIMIZE TABLE events FINAL" \
        "ALTER TABLE events DELETE WHERE id % 9 = 0 SETTINGS mutations_sync = 1" \
        "$(<backup.sql)"
}

read_back() {
    sql "$digest local WHERE id % 9 != 0" >expected
    grep ^88888, expected
    sql "DETACH TABLE events SYNC" "ATTACH TABLE events"
    sql "$digest events" | diff expected -
    sql "DROP TABLE events SYNC" "$(sed 's/^BACKUP/RESTORE/; s/ TO / FROM /' backup.sql)"
    sql "$digest events" | diff expected -
}

has_no_objects() {
    local objects
    objects=$(sed "s|.* TO S3|s3|; s|/backup|/events/**|; s|);|, 'One')|" backup.sql)
    [ "$(sql "SELECT count() FROM $objects SETTINGS s3_skip_empty_files = 0")" = 0 ]
}

clean_up() {
    sql "DROP TABLE events SYNC"
    wait_until has_no_objects # A background thread deletes them, even with SYNC.
}

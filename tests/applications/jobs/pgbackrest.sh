mount -t tmpfs tmpfs /run # The path of a socket must be short.
export PGHOST=/run PGDATA=/run/db PGDATABASE=postgres
export PGBACKREST_CONFIG=~/pgbackrest.conf PGBACKREST_STANZA=db
cat >>pgbackrest.conf <<END
repo1-storage-ca-file=$AUTHORITY
repo1-retention-full=1
compress-type=lz4
start-fast=y
process-max=2
log-path=$HOME
lock-path=$HOME/lock
spool-path=$HOME/spool
[db]
pg1-path=$PGDATA
pg1-socket-path=$PGHOST
END
as_nobody initdb --no-sync --auth=trust --wal-segsize=4
cat >>$PGDATA/postgresql.conf <<END
listen_addresses = ''
unix_socket_directories = '$PGHOST'
fsync = off
archive_mode = on
archive_command = 'pgbackrest archive-push %p'
END
as_nobody pg_ctl start

sql() { as_nobody psql -Atc "$1"; }
digest() { sql "SELECT count(*), md5(string_agg(md5, '' ORDER BY id)) FROM $1"; }
fill() { sql "CREATE TABLE $1 AS SELECT id, md5(id::text) FROM generate_series(1, 200000) id"; }
has_recovered() { [ "$(sql 'SELECT pg_is_in_recovery()')" = f ]; }

sql "ALTER DATABASE template1 IS_TEMPLATE false"
sql "DROP DATABASE template1" # It holds a third of the files.

store() {
    as_nobody pgbackrest stanza-create
    fill old
    sql "VACUUM FREEZE old" # The table's file stays as it is, so only the full backup has it.
    as_nobody pgbackrest backup --type=full
}

change() {
    fill new
    as_nobody pgbackrest backup --type=incr
    sql "INSERT INTO new VALUES (0, 'only in the WAL')"
    as_nobody pgbackrest check
}

read_back() {
    { digest old; digest new; } >expected
    as_nobody pg_ctl stop
    rm -r $PGDATA
    as_nobody pgbackrest restore
    as_nobody pg_ctl start --timeout=180
    wait_until has_recovered
    { digest old; digest new; } | diff expected -
    as_nobody pgbackrest verify --output=text --verbose | tee verified
    grep -x 'status: ok' verified
}

clean_up() {
    as_nobody pgbackrest backup --type=full # The earlier backups expire.
    [ "$(as_nobody pgbackrest info | grep -cE '(full|incr) backup:')" = 1 ]
    as_nobody pg_ctl stop
    as_nobody pgbackrest stop
    as_nobody pgbackrest stanza-delete
}

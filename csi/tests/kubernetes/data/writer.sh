#!/bin/sh
# Appends records to the volume, and reports each outcome after its fsync. It continues after errors, as a careless program would.
trap exit TERM
exec 3>/reports
run=$(cat /proc/sys/kernel/random/uuid) number=0
while :; do
    number=$((number + 1))
    record="$NODE $run $number"
    if echo "$record" | dd conv=fsync status=none >>/data/records; then outcome=ok; else outcome=failed; fi
    echo "$outcome $record" >&3
    sleep 0.2
done

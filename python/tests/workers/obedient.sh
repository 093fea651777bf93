#!/usr/bin/env bash
# The program for `take --exec` in test_misbehaving_jobs.py, which describes its protocol.
set -eu

exec 3<>"/dev/tcp/127.0.0.1/$1"
echo "$QUORATE_MESSAGE_ID $QUORATE_DELIVERY_COUNT" >&3
read -r action <&3

case $action in
succeed) ;;
fail) exit 3 ;;
give-up) exit 65 ;;
exit) kill -KILL $$ ;;
hang) read -r <&3 ;;
block)
    kill -STOP $PPID
    read -r <&3 || true
    kill -CONT $PPID
    ;;
kill) kill -KILL $PPID ;;
transact) "$2" txn --ack "$QUORATE_TOPIC" "$QUORATE_DELIVERY" --send missing job || true ;;
*) exit 1 ;;
esac

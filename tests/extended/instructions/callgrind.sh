#!/bin/sh
# Runs Redis under callgrind. The server's timer is slow, so that the count does not depend on how long the run takes.
exec valgrind --quiet --tool=callgrind --callgrind-out-file=callgrind.out "${DTQ_TEST_SERVER:-redis-server}" "$@" --hz 1

// Package backup measures what the continuous backup to a bucket costs a server, what a lost disk loses, and how long a restore takes.
//
// By default the tests run briefly, and check only what does not depend on the machine's speed. With SPILLWAY_BACKUP=full, which
// `make bench NAME=backup`, `make bench NAME=protection` and `make bench NAME=restore` set, they take the figures and fail if one misses
// its target.
package backup

// Package outboxcmd implements the outbox commands. They connect to an application's PostgreSQL database, and not to a
// server. The URL of that database may contain a password, so errors must not quote it.
package outboxcmd

// Package servercmd implements the commands that run a server (serve, demo, bench and console), and those that can open
// its storage directly (backup, restore, fsck, takeover, format-level, doctor and topic files).
//
// storage.go has the flags that select the storage. A database URL may contain a password, so errors must not quote it.
package servercmd

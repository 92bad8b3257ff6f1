// Package backlogcmd implements the commands that inspect and change stored messages without consuming them: peek,
// pending, delayed, dead-letters, redrive and discard.
//
// Consumers keep running meanwhile, so a listing or a count may be outdated by the time that it is printed.
package backlogcmd

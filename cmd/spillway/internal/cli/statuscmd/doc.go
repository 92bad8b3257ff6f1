// Package statuscmd implements the commands that report on a running deployment: status, events, servers and whoami.
// They change nothing.
//
// A reported problem affects the exit code only with --fail-on. The details of a topic or subscription come from
// package topiccmd, so that status and show agree.
package statuscmd

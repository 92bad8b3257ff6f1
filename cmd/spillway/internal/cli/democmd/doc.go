// Package democmd implements the commands that show Spillway at work: demo and bench. Both can start a temporary server of
// their own.
package democmd

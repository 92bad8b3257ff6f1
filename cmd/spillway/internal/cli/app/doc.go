// Package app holds what all commands share: the streams, the global flags, the connection to a server, and the ways to
// print results, show progress and ask for confirmation. It imports no group of commands.
//
// The global flags are parsed after the commands have been built, so a command must read Env.Globals only when it runs.
package app

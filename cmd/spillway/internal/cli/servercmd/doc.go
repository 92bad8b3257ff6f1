// Package servercmd implements the commands that run a server or its console (serve and console), and reset, which empties a
// server in test mode.
//
// The commands of other packages use it to read a server's configuration (AddConfigFlag), and to describe the storage that
// they start a server on or open (ServerOptions).
package servercmd

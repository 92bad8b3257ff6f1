// Package messagecmd implements the commands that move messages in and out: produce, consume, read, tail, export and
// import.
//
// These commands can run for a long time, so --timeout limits each request and not the command. Standard output may
// carry messages, so progress and notices go to standard error.
package messagecmd

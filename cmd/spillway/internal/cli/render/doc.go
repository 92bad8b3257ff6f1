// Package render formats the tables, values and problems that several groups of commands print. It sends no requests
// and writes to no stream.
//
// Names, keys and bodies come from other users, and may contain control characters. A Table replaces them in its cells;
// other text must pass through Printable.
package render

// Package limits exceeds every limit that a caller can meet, and keeps the table of them in docs/reference/limits.md: its numbers are
// those of the code, and its errors those that the server gives.
package limits

//go:generate go test -count=1 -run ^TestTable$ . -update

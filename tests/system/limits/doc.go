// Package limits exceeds every limit that a client can hit, and generates the table in docs/reference/limits.md from
// the constants in the code and the errors that the server returns.
package limits

//go:generate go test -count=1 -run ^TestTable$ . -update

// Package shell formats the words of commands that users paste into a shell.
//
// A word is quoted only if it needs to be, and then stands for itself in every POSIX shell. The quoting does not suit cmd.exe,
// and does not keep a word that begins with a hyphen from being read as a flag.
package shell

import "strings"

// Quote quotes s for a POSIX shell, if necessary.
func Quote(s string) string {
	plain := s != "" && strings.IndexFunc(s, func(r rune) bool {
		return !strings.ContainsRune("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./:@%+=,", r)
	}) < 0
	if plain {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}

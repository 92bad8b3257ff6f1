package awsapi

import (
	"bytes"
	"strings"
)

// IsAccount reports whether s is an account ID.
func IsAccount(s string) bool { return len(s) == len(DefaultAccount) && isDigits(s) }

func isDigits(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(r rune) bool { return r < '0' || r > '9' })
}

// IsWord reports whether s is one or more letters, digits, hyphens and underscores.
func IsWord(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && r != '-' && r != '_'
	})
}

// IsToken reports whether b is a valid group ID, deduplication ID or receive attempt ID.
func IsToken(b []byte) bool {
	return len(b) > 0 && len(b) <= 128 && !bytes.ContainsFunc(b, func(r rune) bool { return r <= ' ' || r > '~' })
}

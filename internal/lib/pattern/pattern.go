// Package pattern reduces the reason of a failure to the part that similar failures have in common, so that
// "Timeout: order 1001" and "Timeout: order 1002" can be counted together.
//
// A pattern is one line of printable text, so an operator can copy it from a table and pass it back. Patterns are a
// heuristic, but stored redrives and users' scripts select by them, so a pattern must always select the same reasons. To
// group differently, add a step whose results the earlier steps cannot produce, as maskValues does.
package pattern

import (
	"slices"
	"strings"
	"unicode"
)

// Wildcard replaces the numbers and IDs in a reason.
const Wildcard = "*"

// MaxBytes is the length of the longest pattern that the API accepts.
const MaxBytes = 256

// Of returns the pattern of a reason. It replaces numbers, IDs and email addresses with Wildcard, and quoted values,
// paths, URLs and network addresses with <value1>, <value2> and so on.
func Of(reason string) string {
	return maskValues(maskNumbers(reason))
}

// Matches reports whether a pattern selects a reason. It also accepts the patterns of earlier versions, which masked only
// numbers and IDs.
func Matches(pattern, reason string) bool {
	masked := maskNumbers(reason)
	return pattern == masked || pattern == maskValues(masked)
}

// maskNumbers replaces numbers, IDs, times and email addresses with Wildcard, and each run of spaces and control
// characters with one space. Status codes and names such as "utf-8" are kept, because they tell different failures apart.
func maskNumbers(reason string) string {
	rest := strings.Join(strings.FieldsFunc(StripColors(reason), isBlank), " ")
	var out strings.Builder
	previous := ""
	for {
		start := strings.IndexFunc(rest, isAlphanumeric)
		if start < 0 {
			return out.String() + rest
		}
		separator := rest[:start]
		word := firstWord(rest[start:])
		rest = rest[start+len(word):]
		if isVariable(word) && !isStatus(previous, word) {
			out.WriteString(trimSign(separator, word) + Wildcard)
		} else {
			out.WriteString(separator + word)
		}
		previous = word
	}
}

// StripColors removes the ANSI escape sequences with which programs color their output.
func StripColors(text string) string {
	const introducer = "\x1b["
	parts := strings.Split(text, introducer)
	for i := 1; i < len(parts); i++ {
		if rest := strings.TrimLeft(parts[i], "0123456789;:"); strings.IndexAny(rest, "mK") == 0 {
			parts[i] = rest[1:]
		} else {
			parts[i] = introducer + parts[i]
		}
	}
	return strings.Join(parts, "")
}

// trimSign removes the sign from the text before a word, if that word is a number.
func trimSign(before, word string) string {
	if word[0] < '0' || word[0] > '9' {
		return before
	}
	return strings.TrimRight(before, "+-")
}

// firstWord returns the word with which text starts. Punctuation within a UUID or an address is part of the word.
func firstWord(text string) string {
	const joiners = "-_.@+"
	end := strings.IndexFunc(text, func(r rune) bool { return !isAlphanumeric(r) && !strings.ContainsRune(joiners, r) })
	if end >= 0 {
		text = text[:end]
	}
	return strings.TrimRight(text, joiners)
}

// isVariable reports whether a word is likely to differ between two occurrences of one failure.
func isVariable(word string) bool {
	if strings.Contains(word, "@") {
		return true
	}
	if !strings.ContainsFunc(word, unicode.IsDigit) || strings.HasSuffix(word, "Error") || strings.HasSuffix(word, "Exception") {
		return false
	}
	names := []string{"base64", "ec2", "float64", "http2", "int32", "int64", "ipv4", "ipv6", "oauth2", "s3", "sha256", "utf-8", "utf8", "x509"}
	return !slices.Contains(names, strings.ToLower(word))
}

// isStatus reports whether a word is a status code, judging by the word before it.
func isStatus(previous, word string) bool {
	labels := []string{"answered", "code", "errno", "error", "http", "responded", "returned", "signal", "status"}
	return len(word) <= 3 && slices.Contains(labels, strings.ToLower(previous))
}

func isAlphanumeric(r rune) bool {
	// Scripts without spaces between their words are excluded, so that a number does not hide a whole sentence.
	return unicode.IsDigit(r) || unicode.In(r, unicode.Latin, unicode.Greek, unicode.Cyrillic)
}

func isBlank(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }

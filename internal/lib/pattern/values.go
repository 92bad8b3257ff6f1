package pattern

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// hole marks a value until the values are numbered. maskNumbers removes control characters, so no text contains it.
const hole = "\x00"

var (
	// token matches a run of text that may be one path, URL or address.
	token = regexp.MustCompile(`(?:\[[*a-f]*:[*:%\w]*\]|[^\s'"\x60“”‘’«»<>()\[\]{},;])+`)
	// location matches a token that is a path, a URL or an address.
	location = regexp.MustCompile(`^(?:` + strings.Join([]string{
		`(?:[a-z][a-z+]*|\*)://.*`, `arn:.*`, // URL
		`(?:~|\.\.?)?/.+`, `(?:[A-Za-z]:|\\)\\.*`, // absolute or explicit path
		`.+/.+/.*`, `.+/.*\.\w+`, `[^A-Z]+/\*`, // relative path, but not "i/o" or "HTTP/*"
		`[^:]+\.(?:csv|gz|jpe?g|json|jsonl|parquet|pdf|png|txt|xlsx|xml|ya?ml|zip)`,  // file
		`[a-z.-]+\.(?:cloud|co|com|de|dev|example|internal|io|local|net|org|svc|uk)`, // host
		`(?:[a-z.-]+|\*|\[.*\]|[*a-f]*:[*a-f:]*):\*`,                                 // host and port
	}, "|") + `)$`)
	// holeList matches the quoted values of a list, whose length varies too.
	holeList = regexp.MustCompile(`(['"]\x00['"])(?:, ?['"]\x00['"])+`)

	closingQuotes = map[rune]rune{'\'': '\'', '"': '"', '`': '`', '‘': '’', '“': '”', '«': '»'}
)

// maskValues replaces the quoted values, paths, URLs and addresses in a result of maskNumbers with placeholders.
//
// A placeholder contains a digit, so maskNumbers never returns one, even for a reason that contains it. A pattern of an
// earlier version therefore never equals the pattern of a wider group.
func maskValues(text string) string {
	marked := holeList.ReplaceAllString(markLocations(markQuoted(text)), "$1")
	var out strings.Builder
	for i, part := range strings.Split(marked, hole) {
		if i > 0 {
			out.WriteString("<value" + strconv.Itoa(i) + ">")
		}
		out.WriteString(part)
	}
	if out.Len() > MaxBytes {
		return text // it could not be passed back
	}
	return out.String()
}

// markQuoted replaces the content of each quoted value with a hole.
func markQuoted(text string) string {
	var out strings.Builder
	for i := 0; i < len(text); {
		r, size := utf8.DecodeRuneInString(text[i:])
		before, rest := text[:i], text[i+size:]
		out.WriteRune(r)
		i += size
		closing, ok := closingQuote(before, r)
		if !ok {
			continue
		}
		content, after, closed := cutQuoted(rest, closing)
		switch {
		case !closed && r == '\'' && !hasAnySuffix(before, ": ", "=", "(", "b"):
			continue // an apostrophe, as in 'til; other quotes lose their end when a reason is truncated
		case namesCause(before, after):
			out.WriteString(markQuoted(content))
		default:
			out.WriteString(hole)
		}
		if closed {
			out.WriteRune(closing)
		}
		i = len(text) - len(after)
	}
	return out.String()
}

// closingQuote returns the character that ends the quotation that r opens, if it opens one.
func closingQuote(before string, r rune) (closing rune, ok bool) {
	if r == '(' {
		return ')', strings.HasSuffix(before, ")=") // PostgreSQL puts the value of a duplicate key in parentheses
	}
	closing, ok = closingQuotes[r]
	if !ok {
		return 0, false
	}
	last, _ := utf8.DecodeLastRuneInString(strings.TrimSuffix(before, "b")) // Python: b'bytes'
	return closing, !isWordCharacter(last) && last != ')'
}

// cutQuoted splits text around its closing quote. An escaped quote, or one before a letter as in O'Brien, does not count.
func cutQuoted(text string, closing rune) (content, after string, closed bool) {
	escaped := false
	for i, r := range text {
		if r == closing && !escaped {
			after = text[i+utf8.RuneLen(r):]
			if next, _ := utf8.DecodeRuneInString(after); !isWordCharacter(next) {
				return text[:i], after, true
			}
		}
		escaped = r == '\\' && !escaped
	}
	return text, "", false
}

// namesCause reports whether a quotation tells failures apart, judging by the text around it. That holds for the message
// or code of a nested error, and for the keys of a JSON object.
func namesCause(before, after string) bool {
	if strings.HasPrefix(after, ":") && strings.Contains(before, "{") && hasAnySuffix(before, "{", "{ ", ",", ", ") {
		return true
	}
	word := lastWord(before)
	labels := []string{"code", "constraint", "desc", "detail", "details", "err", "failed", "message", "msg", "reason", "status"}
	if slices.Contains(labels, word) {
		// Without a colon or an equals sign, the word is a noun with its value, as in: unknown country code 'XY'.
		return word == "constraint" || hasAnySuffix(before, ":", ": ", "=", "= ")
	}
	return word != "keyerror" && hasAnySuffix(word, "error", "exception")
}

// markLocations replaces each path, URL and network address with a hole.
func markLocations(text string) string {
	var out strings.Builder
	done := 0
	for _, span := range token.FindAllStringIndex(text, -1) {
		start, end := span[0], span[1]
		if name, _, ok := strings.Cut(text[start:end], "="); ok && !strings.Contains(name, "/") {
			start += len(name) + 1 // name=value, as opposed to a URL with a query
		}
		word := strings.TrimRight(text[start:end], ".:!?-")
		if isLocation(text[:start], word) {
			out.WriteString(text[done:start] + hole)
			done = start + len(word)
		}
	}
	return out.String() + text[done:]
}

func isLocation(before, word string) bool {
	if !strings.ContainsAny(word, `/\.:*`) {
		return false
	}
	// After these words, Go and Node name a host or a file, which may have any form.
	labels := []string{"eai_again", "enotfound", "host", "lookup", "open", "stat"}
	return location.MatchString(word) || slices.Contains(labels, lastWord(before)) && !hasAnySuffix(before, ": ", "* ")
}

// lastWord returns the last word of text in lower case.
func lastWord(text string) string {
	outside := func(r rune) bool { return !isAlphanumeric(r) && r != '_' }
	text = strings.TrimRightFunc(text, outside)
	return strings.ToLower(text[len(strings.TrimRightFunc(text, func(r rune) bool { return !outside(r) })):])
}

func isWordCharacter(r rune) bool { return isAlphanumeric(r) || string(r) == Wildcard }

func hasAnySuffix(text string, suffixes ...string) bool {
	return slices.ContainsFunc(suffixes, func(suffix string) bool { return strings.HasSuffix(text, suffix) })
}

package input

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
)

// jsonCell converts a valid JSON value.
func jsonCell(raw []byte) cell {
	text := string(raw)
	switch raw[0] {
	case 'n':
		return cell{}
	case 't', 'f':
		return cell{Kind: parquet.Bool, Text: text}
	case '{', '[':
		return cell{Kind: parquet.JSON, Text: text}
	case '"':
		text, err := unquoteJSON(text)
		return cell{Kind: parquet.Text, Text: text, Err: err}
	}
	c := cell{Kind: parquet.Number, Text: text}
	if strings.ContainsAny(text, ".eE") {
		f, _ := strconv.ParseFloat(text, 64) // infinite if out of range
		c.Rounded = math.Abs(f) >= 1<<53
	}
	return c
}

// unquoteJSON decodes a valid JSON string. It rejects an unpaired surrogate, which encoding/json would silently
// replace.
func unquoteJSON(quoted string) (text string, err error) {
	// Go's escapes include JSON's, except for surrogates and \/. This is much faster than the decoder.
	if text, err = strconv.Unquote(quoted); err == nil {
		return text, nil
	}
	if err := json.Unmarshal([]byte(quoted), &text); err != nil {
		return "", err
	}
	if strings.ContainsRune(text, utf8.RuneError) && hasLoneSurrogate(quoted) {
		return "", errors.New(`has half of a surrogate pair (\ud800 to \udfff), which is not a valid character`)
	}
	return text, nil
}

func hasLoneSurrogate(quoted string) bool {
	const escapeLength = len(`\u0000`)
	unit := func(at int) rune {
		if !strings.HasPrefix(quoted[at:], `\u`) {
			return 0
		}
		n, _ := strconv.ParseUint(quoted[at+2:at+escapeLength], 16, 16) // the string is valid
		return rune(n)
	}
	for i := 0; i < len(quoted); i++ {
		switch {
		case quoted[i] != '\\':
		case !utf16.IsSurrogate(unit(i)):
			i++
		case utf16.DecodeRune(unit(i), unit(i+escapeLength)) == utf8.RuneError:
			return true
		default:
			i += 2*escapeLength - 1
		}
	}
	return false
}

// identifierOf returns the text of a key or dedup ID.
func identifierOf(c cell) (string, error) {
	switch {
	case c.Kind == parquet.JSON && (strings.HasPrefix(c.Text, "{") || strings.HasPrefix(c.Text, "[")):
		return "", errors.New("is an object or a list: use a string or a number")
	case c.Rounded:
		return "", fmt.Errorf("%s is too large for a float to hold exactly: write the column as integers or text", c.Text)
	}
	return c.Text, nil
}

var errHeaders = errors.New(`is neither a map nor a JSON object such as {"name":"value"}`)

// headersOf parses a JSON object, or a list of pairs, which is how pandas and Polars write a map. Numbers, booleans and
// times are converted to text. Null values are skipped, because a struct column has a field for every header of every
// row.
func headersOf(c cell) (map[string]string, error) {
	if !utf8.ValidString(c.Text) {
		return nil, errors.New("is not UTF-8")
	}
	var object map[string]json.RawMessage
	if err := json.Unmarshal([]byte(c.Text), &object); err != nil {
		if object, err = objectOfPairs(c.Text); err != nil {
			return nil, err
		}
	} else if strings.Count(c.Text, ":") > len(object) { // with one colon per entry, no name can be repeated
		if err := validateUniqueNames(c.Text); err != nil {
			return nil, err
		}
	}
	headers := make(map[string]string, len(object))
	for name, raw := range object {
		switch value := jsonCell(raw); {
		case value.Err != nil:
			return nil, fmt.Errorf("header %q %w", name, value.Err)
		case value.Kind == parquet.JSON:
			return nil, fmt.Errorf("header %q is an object or a list: write it as text", name)
		case value.Kind != parquet.Null:
			headers[name] = value.Text
		}
	}
	return headers, nil
}

// validateUniqueNames rejects a JSON object with a duplicate name. encoding/json would silently keep the last value.
func validateUniqueNames(object string) error {
	d, seen := json.NewDecoder(strings.NewReader(object)), make(map[json.Token]bool)
	_, err := d.Token() // the opening brace
	for err == nil && d.More() {
		var name json.Token
		if name, err = d.Token(); err != nil {
			return err
		}
		if seen[name] {
			return fmt.Errorf("has the header %q twice", name)
		}
		seen[name] = true
		err = d.Decode(new(json.RawMessage))
	}
	return err
}

// objectOfPairs reads [["name", "value"]] and [{"key": "name", "value": "value"}].
func objectOfPairs(text string) (map[string]json.RawMessage, error) {
	var entries []json.RawMessage
	if json.Unmarshal([]byte(text), &entries) != nil {
		return nil, errHeaders
	}
	object := make(map[string]json.RawMessage, len(entries))
	for _, entry := range entries {
		var pair []json.RawMessage
		var fields map[string]json.RawMessage
		if json.Unmarshal(entry, &fields) == nil && len(fields) == 2 {
			pair = append(pair, fields["key"], fields["value"])
		} else {
			_ = json.Unmarshal(entry, &pair) // anything but a list leaves it empty
		}
		if len(pair) != 2 || pair[0] == nil || pair[1] == nil {
			return nil, errHeaders
		}
		name := jsonCell(pair[0]).Text
		if _, twice := object[name]; twice {
			return nil, fmt.Errorf("has the header %q twice", name)
		}
		object[name] = pair[1]
	}
	return object, nil
}

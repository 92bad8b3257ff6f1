package snsapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

// maxValueBytes bounds the attributes that have no limit of their own. Every process that uses a topic reads them.
const maxValueBytes = 2048

func parseBool(name, value string) (bool, error) {
	if strings.EqualFold(value, "true") || strings.EqualFold(value, "false") {
		return strings.EqualFold(value, "true"), nil
	}
	return false, invalid("%s: Invalid value [%s]. Must be true or false.", name, orNull(value))
}

// orNull returns a value as SNS quotes it in the error for an attribute that cannot be removed.
func orNull(value string) string { return cmp.Or(value, "null") }

// compactObject validates an attribute that is a JSON object or empty, and removes its white space.
func compactObject(name, value string, limit int) (string, error) {
	var compact bytes.Buffer
	switch {
	case value == "":
		return "", nil
	case json.Compact(&compact, []byte(value)) != nil, compact.Bytes()[0] != '{', !sqsmsg.IsText(compact.Bytes()):
		return "", invalid("%s: failed to parse JSON.", name)
	case compact.Len() > limit:
		return "", invalid("%s: must be at most %d bytes.", name, limit)
	}
	return compact.String(), nil
}

// sameValue reports whether two attribute values are equal, as texts or as JSON objects.
func sameValue(a, b string) bool {
	var x, y map[string]any
	return a == b || json.Unmarshal([]byte(a), &x) == nil && json.Unmarshal([]byte(b), &y) == nil && reflect.DeepEqual(x, y)
}

func (c *request) renderAttributes(m map[string]string) {
	c.renderMap("Attributes", "entry", "key", "value", m)
}

// renderMap renders a map in the order of its keys. The other arguments are the names of the elements.
func (c *request) renderMap(parent, item, key, value string, m map[string]string) {
	c.out.Parent(parent, func() {
		for _, name := range slices.Sorted(maps.Keys(m)) {
			c.out.Parent(item, func() {
				c.out.Text(key, name)
				c.out.Element(value, []byte(m[name]))
			})
		}
	})
}

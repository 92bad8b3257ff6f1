package dynamometa

import (
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// attrs is an item, or a map within an item, in the SDK's representation.
type attrs = map[string]types.AttributeValue

// expr builds a condition expression and an update expression with their placeholders. Every attribute name gets a
// placeholder, so that no name collides with a reserved word and producer IDs may contain any character.
type expr struct {
	cond, set, add, remove []string

	alias map[string]string // name to placeholder
	names map[string]string // placeholder to name
	vals  attrs
}

// path returns the document path for an attribute name followed by map keys.
func (e *expr) path(parts ...string) string {
	var b strings.Builder
	for i, p := range parts {
		a, ok := e.alias[p]
		if !ok {
			a = "#" + strconv.Itoa(len(e.alias))
			if e.alias == nil {
				e.alias, e.names = make(map[string]string), make(map[string]string)
			}
			e.alias[p], e.names[a] = a, p
		}
		if i > 0 {
			b.WriteByte('.')
		}
		b.WriteString(a)
	}
	return b.String()
}

func (e *expr) val(v types.AttributeValue) string {
	if e.vals == nil {
		e.vals = make(attrs)
	}
	p := ":" + strconv.Itoa(len(e.vals))
	e.vals[p] = v
	return p
}

// where adds the concatenation of parts as a condition: where(e.path("n"), " = ", e.val(v)).
func (e *expr) where(parts ...string) { e.cond = append(e.cond, strings.Join(parts, "")) }

func (e *expr) setTo(path string, v types.AttributeValue) {
	e.set = append(e.set, path+" = "+e.val(v))
}

// addTo adds n to a top-level number, which may be absent. It does nothing if n is 0.
func (e *expr) addTo(name string, n uint64) {
	if n != 0 {
		e.add = append(e.add, e.path(name)+" "+e.val(number(n)))
	}
}

func (e *expr) drop(path string) { e.remove = append(e.remove, path) }

// exists adds the condition that the record exists.
func (e *expr) exists() { e.where("attribute_exists(", e.path(attrPK), ")") }

// condition returns the condition expression, or nil if there is none.
func (e *expr) condition() *string {
	if len(e.cond) == 0 {
		return nil
	}
	s := strings.Join(e.cond, " AND ")
	return &s
}

func (e *expr) update() *string {
	var parts []string
	for _, c := range []struct {
		word string
		list []string
	}{{"SET ", e.set}, {"REMOVE ", e.remove}, {"ADD ", e.add}} {
		if len(c.list) > 0 {
			parts = append(parts, c.word+strings.Join(c.list, ", "))
		}
	}
	s := strings.Join(parts, " ")
	return &s
}

func number[T ~uint64 | ~int64 | ~uint32 | ~int](n T) types.AttributeValue {
	if n < 0 {
		return &types.AttributeValueMemberN{Value: strconv.FormatInt(int64(n), 10)}
	}
	return &types.AttributeValueMemberN{Value: strconv.FormatUint(uint64(n), 10)}
}

func text(s string) types.AttributeValue { return &types.AttributeValueMemberS{Value: s} }

func binaryOf(b []byte) types.AttributeValue { return &types.AttributeValueMemberB{Value: b} }

func mapOf(m attrs) types.AttributeValue { return &types.AttributeValueMemberM{Value: m} }

// offsetKey returns the map key for an offset.
func offsetKey(o queue.Offset) string { return strconv.FormatUint(uint64(o), 10) }

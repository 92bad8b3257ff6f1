package parquet

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"unicode/utf8"

	pq "github.com/parquet-go/parquet-go"
)

// assembler rebuilds the nested values of one row from the definition and repetition levels of its leaf values, as JSON. The
// library's own conversion loses the logical types of nested values and the order of fields.
type assembler struct {
	// leaves holds the unconsumed values of each leaf column.
	leaves [][]pq.Value
	out    bytes.Buffer
	// err is the first problem in the current column. Assembly continues, so that all its values are consumed.
	err error
	// substituted is set if the current column contains a substitute.
	substituted      bool
	allowSubstitutes bool
}

func (a *assembler) reset(row pq.Row) {
	clear(a.leaves)
	row.Range(func(column int, values []pq.Value) bool {
		a.leaves[column] = values
		return true
	})
}

// column consumes the value of a top-level field.
func (a *assembler) column(n *node) Value {
	switch {
	case n.repeated:
	case !a.present(n):
		return Value{}
	case n.shape == leafShape:
		return a.leaf(n)
	}
	a.out.Reset()
	a.err = nil
	a.substituted = false
	a.field(n)
	return Value{Kind: JSON, Text: a.out.String(), Substituted: a.substituted, Err: a.err}
}

// present reports whether n has a value at the current position. If not, it consumes the placeholder nulls.
func (a *assembler) present(n *node) bool {
	if n.firstLeaf < n.endLeaf && a.leaves[n.firstLeaf][0].DefinitionLevel() >= n.definition {
		return true
	}
	for i := n.firstLeaf; i < n.endLeaf; i++ {
		a.leaves[i] = a.leaves[i][1:]
	}
	return false
}

func (a *assembler) leaf(n *node) Value {
	v := a.leaves[n.firstLeaf][0]
	a.leaves[n.firstLeaf] = a.leaves[n.firstLeaf][1:]
	return n.typ.value(v)
}

// field writes a node that may be absent or repeated.
func (a *assembler) field(n *node) {
	switch {
	case n.repeated:
		a.repeat(n, "[]", func() { a.value(n) })
	case a.present(n):
		a.value(n)
	default:
		a.out.WriteString("null")
	}
}

// repeat calls write for each occurrence of a repeated node, between a pair of brackets.
func (a *assembler) repeat(n *node, brackets string, write func()) {
	a.out.WriteByte(brackets[0])
	for more := a.present(n); more; {
		write()
		rest := a.leaves[n.firstLeaf]
		more = len(rest) > 0 && rest[0].RepetitionLevel() >= n.repetition
		if more {
			a.out.WriteByte(',')
		}
	}
	a.out.WriteByte(brackets[1])
}

// value writes one occurrence of a node that is present.
func (a *assembler) value(n *node) {
	switch n.shape {
	case leafShape:
		a.scalar(n)
	case listShape:
		repeated, element := n.children[0], n.element()
		a.repeat(repeated, "[]", func() {
			if element == repeated {
				a.value(element)
			} else {
				a.field(element)
			}
		})
	case mapShape:
		entry := n.children[0]
		a.repeat(entry, "{}", func() {
			a.mapKey(entry.children[0])
			a.out.WriteByte(':')
			a.field(entry.children[1])
		})
	case opaqueShape:
		a.fail(n, errUnsupported)
		fallthrough
	case structShape:
		a.out.WriteByte('{')
		for i, child := range n.children {
			if i > 0 {
				a.out.WriteByte(',')
			}
			a.quote(child.name)
			a.out.WriteByte(':')
			a.field(child)
		}
		a.out.WriteByte('}')
	}
}

// mapKey writes a key as a string, which JSON requires whatever its type.
func (a *assembler) mapKey(n *node) {
	start := a.out.Len()
	a.field(n)
	if written := a.out.Bytes()[start:]; !bytes.HasPrefix(written, []byte(`"`)) {
		text := string(written)
		a.out.Truncate(start)
		a.quote(text)
	}
}

func (a *assembler) scalar(n *node) {
	if err := a.encode(a.leaf(n)); err != nil {
		a.fail(n, err)
	}
}

// encode writes a value as JSON.
func (a *assembler) encode(v Value) error {
	switch {
	case a.allowSubstitutes && v.binary:
		a.substituted = true
		a.quote(base64.StdEncoding.EncodeToString([]byte(v.Text)))
	case a.allowSubstitutes && v.substitute != "":
		a.substituted = true
		a.out.WriteString(v.substitute)
	case v.Err != nil:
		return v.Err
	case !utf8.ValidString(v.Text):
		return errors.New("has bytes that are not UTF-8, which JSON cannot hold: encode them as base64")
	case v.Kind == Null:
		a.out.WriteString("null")
	case v.Kind == JSON && !json.Valid([]byte(v.Text)):
		return errors.New("is not valid JSON")
	case v.Kind == JSON, v.Kind == Number, v.Kind == Bool:
		a.out.WriteString(v.Text)
	default:
		a.quote(v.Text)
	}
	return nil
}

func (a *assembler) quote(text string) {
	encoder := json.NewEncoder(&a.out)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(text) // encoding a string cannot fail
	a.out.Truncate(a.out.Len() - len("\n"))
}

func (a *assembler) fail(n *node, err error) {
	a.err = cmp.Or(a.err, fmt.Errorf("field %q of type %s: %w", n.name, n.typ.name, err))
}

package parquet

import (
	"github.com/parquet-go/parquet-go/deprecated"
	"github.com/parquet-go/parquet-go/format"
)

// shape is how a node's values are composed.
type shape int

const (
	leafShape shape = iota
	structShape
	listShape
	mapShape
	// opaqueShape is a group that cannot be rendered.
	opaqueShape
)

// node is a field of a file's schema.
type node struct {
	name     string
	shape    shape
	typ      logicalType
	physical format.Type
	repeated bool
	// definition is the level at which this node is present, and repetition is the level at which it repeats.
	definition, repetition int
	// The leaf columns below the node are [firstLeaf, endLeaf).
	firstLeaf, endLeaf int
	children           []*node
	// index is set if pandas stored its index in this column.
	index bool
	// rangeIndex is set on the root if pandas has stored a named index only in its metadata.
	rangeIndex *rangeIndex
}

// parseSchema builds the tree from its depth-first listing, whose child counts and depth the library has validated.
func parseSchema(elements []format.SchemaElement) *node {
	p := schemaParser{elements: elements}
	return p.parse(nil)
}

type schemaParser struct {
	elements []format.SchemaElement
	leaves   int
}

func (p *schemaParser) parse(parent *node) *node {
	e := &p.elements[0]
	p.elements = p.elements[1:]
	n := &node{name: e.Name, firstLeaf: p.leaves}
	if parent != nil {
		n.definition, n.repetition = parent.definition, parent.repetition
		if e.RepetitionType.V != format.Required {
			n.definition++
		}
		n.repeated = e.RepetitionType.V == format.Repeated
		if n.repeated {
			n.repetition++
		}
	}
	if e.Type.Valid {
		n.physical, n.typ = e.Type.V, leafType(e)
		p.leaves++
	} else {
		for range e.NumChildren.V {
			n.children = append(n.children, p.parse(n))
		}
		n.classifyGroup(e)
	}
	n.endLeaf = p.leaves
	return n
}

func (n *node) classifyGroup(e *format.SchemaElement) {
	_, isList := e.LogicalType.Value.(*format.ListType)
	_, isMap := e.LogicalType.Value.(*format.MapType)
	if e.ConvertedType.Valid {
		isList = isList || e.ConvertedType.V == deprecated.List
		isMap = isMap || e.ConvertedType.V == deprecated.Map || e.ConvertedType.V == deprecated.MapKeyValue
	}
	wraps := len(n.children) == 1 && n.children[0].repeated
	switch {
	case isList && wraps:
		n.shape, n.typ.name = listShape, "LIST"
	case isMap && wraps && len(n.children[0].children) == 2:
		n.shape, n.typ.name = mapShape, "MAP"
	case e.LogicalType.Value != nil && !isList && !isMap:
		n.shape, n.typ.name = opaqueShape, e.LogicalType.String()
	default:
		n.shape, n.typ.name = structShape, "STRUCT"
	}
}

// element returns the node of a list's elements. Older writers repeat the element itself instead of a group around it;
// see "Backward-compatibility rules" in Parquet's LogicalTypes.md.
func (n *node) element() *node {
	repeated := n.children[0]
	if len(repeated.children) != 1 || repeated.children[0].repeated || repeated.name == "array" || repeated.name == n.name+"_tuple" {
		return repeated
	}
	return repeated.children[0]
}

// child returns the field with the given name, or nil.
func (n *node) child(name string) *node {
	for _, c := range n.children {
		if c.name == name {
			return c
		}
	}
	return nil
}

// override replaces the type derived from Parquet's annotations, if n is a leaf with the expected physical type.
func (n *node) override(stored format.Type, t logicalType) {
	if n.shape == leafShape && n.physical == stored {
		n.typ = t
	}
}

package parquet

import (
	"encoding/base64"
	"encoding/binary"
	"slices"
	"time"

	"github.com/parquet-go/parquet-go/format"
)

// Field numbers and type codes of Arrow's Message.fbs and Schema.fbs. Only these few are read, which does not justify linking
// the Arrow library.
const (
	messageHeader = 2
	schemaFields  = 1

	fieldName     = 0
	fieldTypeCode = 2
	fieldType     = 3
	fieldChildren = 5
	fieldMetadata = 6

	arrowInt       = 2
	arrowTimestamp = 10
	arrowDuration  = 18
)

// applyArrowSchema applies the schema that pyarrow, pandas and Polars store as a base64 IPC message. It panics if the
// message is malformed.
func applyArrowSchema(root *node, text string) error {
	data, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return err
	}
	if binary.LittleEndian.Uint32(data) == 0xffffffff { // the continuation marker, which old versions lack
		data = data[4:]
	}
	message := flatTable{data: data[4:]}.follow(0) // after the length
	applyArrowFields(root, message.table(messageHeader).tables(schemaFields))
	return nil
}

func applyArrowFields(parent *node, fields []flatTable) {
	for _, field := range fields {
		if n := parent.child(field.text(fieldName)); n != nil {
			applyArrowField(n, field)
		}
	}
}

func applyArrowField(n *node, field flatTable) {
	switch children := field.tables(fieldChildren); {
	case n.shape == leafShape:
		applyArrowLeaf(n, field)
	case n.shape == structShape:
		applyArrowFields(n, children)
	case n.shape == listShape && len(children) == 1:
		applyArrowField(n.element(), children[0])
	case n.shape == mapShape && len(children) == 1:
		if entry := children[0].tables(fieldChildren); len(entry) == 2 {
			applyArrowField(n.children[0].children[0], entry[0])
			applyArrowField(n.children[0].children[1], entry[1])
		}
	}
}

func applyArrowLeaf(n *node, field flatTable) {
	switch field.scalar(fieldTypeCode, 1, 0) {
	case arrowDuration:
		units := [...]time.Duration{time.Second, time.Millisecond, time.Microsecond, time.Nanosecond}
		n.override(format.Int64, durationType(units[field.table(fieldType).scalar(0, 2, 1)]))
	case arrowTimestamp:
		n.override(format.Int96, int96Type(field.table(fieldType).text(1) != ""))
	case arrowInt: // Polars stores integers of 128 bits as plain bytes, in a layout that Parquet does not specify
		n.override(format.FixedLenByteArray, logicalType{name: "INT128"})
	}
	for _, entry := range field.tables(fieldMetadata) {
		// An extension type, such as pandas.period, changes the meaning of the stored numbers or bytes. Strings and the
		// types that Parquet annotates itself (UUID and JSON) remain readable.
		if name := entry.text(1); entry.text(0) == "ARROW:extension:name" && !slices.Contains([]string{"STRING", "JSON", "UUID"}, n.typ.name) {
			n.typ = logicalType{name: name}
		}
	}
}

// flatTable is a table in a FlatBuffers buffer.
type flatTable struct {
	data []byte
	at   int
}

func (t flatTable) uint32At(at int) int { return int(binary.LittleEndian.Uint32(t.data[at:])) }

// follow dereferences the offset stored at position at.
func (t flatTable) follow(at int) flatTable { return flatTable{t.data, at + t.uint32At(at)} }

// position looks up a field in the table's vtable. It returns 0 if the field is absent.
func (t flatTable) position(field int) int {
	vtable, entry := t.at-int(int32(binary.LittleEndian.Uint32(t.data[t.at:]))), 4+2*field
	if entry >= int(binary.LittleEndian.Uint16(t.data[vtable:])) {
		return 0
	}
	if offset := int(binary.LittleEndian.Uint16(t.data[vtable+entry:])); offset != 0 {
		return t.at + offset
	}
	return 0
}

// scalar reads an unsigned field of one or two bytes.
func (t flatTable) scalar(field, size, absent int) int {
	switch at := t.position(field); {
	case at == 0:
		return absent
	case size == 1:
		return int(t.data[at])
	default:
		return int(binary.LittleEndian.Uint16(t.data[at:]))
	}
}

// table reads a field that must be present.
func (t flatTable) table(field int) flatTable { return t.follow(t.position(field)) }

func (t flatTable) text(field int) string {
	if t.position(field) == 0 {
		return ""
	}
	at := t.table(field).at
	return string(t.data[at+4:][:t.uint32At(at)])
}

func (t flatTable) tables(field int) (tables []flatTable) {
	if t.position(field) == 0 {
		return nil
	}
	at := t.table(field).at
	for i := range t.uint32At(at) {
		tables = append(tables, t.follow(at+4+4*i))
	}
	return tables
}

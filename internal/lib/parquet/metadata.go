package parquet

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/parquet-go/parquet-go/format"
)

// applyMetadata refines the schema's types with writer-specific metadata. Parquet has no duration type, so durations
// would otherwise be read as plain integers. For the same reason, unparsable metadata is an error.
func applyMetadata(root *node, metadata []format.KeyValue) error {
	for _, entry := range metadata {
		var err error
		switch entry.Key {
		case "ARROW:schema":
			err = applyArrowSchema(root, entry.Value)
		case "pandas":
			err = applyPandasSchema(root, entry.Value)
		case "org.apache.spark.sql.parquet.row.metadata":
			var schema any
			if err = json.Unmarshal([]byte(entry.Value), &schema); err == nil {
				applySparkType(root, schema)
			}
		}
		if err != nil {
			return fmt.Errorf("metadata %s: %w", entry.Key, err)
		}
	}
	return nil
}

// applyPandasSchema marks the index columns, and the durations that the fastparquet engine stores as times of day.
func applyPandasSchema(root *node, text string) error {
	var schema struct {
		// IndexColumns holds column names, and objects for ranges that have no column.
		IndexColumns []json.RawMessage `json:"index_columns"`
		Columns      []struct {
			FieldName  any    `json:"field_name"`
			PandasType string `json:"pandas_type"`
		} `json:"columns"`
	}
	// Python writes NaN and Infinity, which are invalid JSON. They can appear in a data frame's attributes.
	text = strings.NewReplacer(": NaN", ": null", ": Infinity", ": null", ": -Infinity", ": null").Replace(text)
	if err := json.Unmarshal([]byte(text), &schema); err != nil {
		return err
	}
	for _, entry := range schema.IndexColumns {
		if err := applyPandasIndex(root, entry); err != nil {
			return err
		}
	}
	for _, c := range schema.Columns {
		if n := root.child(fmt.Sprint(c.FieldName)); n != nil && n.typ.name == "TIME" && strings.HasPrefix(c.PandasType, "timedelta") {
			n.override(format.Int64, durationType(time.Microsecond))
		}
	}
	return nil
}

// applySparkType applies a data type in Spark's JSON notation, which is a name or an object.
func applySparkType(n *node, dataType any) {
	if name, ok := dataType.(string); ok && strings.HasPrefix(name, "interval ") {
		n.override(format.Int64, durationType(time.Microsecond))
		n.override(format.Int32, logicalType{name: strings.ToUpper(name)}) // years and months
	}
	nested, _ := dataType.(map[string]any)
	switch n.shape {
	case listShape:
		applySparkType(n.element(), nested["elementType"])
	case mapShape:
		applySparkType(n.children[0].children[0], nested["keyType"])
		applySparkType(n.children[0].children[1], nested["valueType"])
	case structShape:
		if dataType == "variant" { // which Spark 4.0 does not annotate
			n.shape, n.typ.name = opaqueShape, "VARIANT"
		}
		fields, _ := nested["fields"].([]any)
		for _, f := range fields {
			field, _ := f.(map[string]any)
			if child := n.child(fmt.Sprint(field["name"])); child != nil {
				applySparkType(child, field["type"])
			}
		}
	}
}

package parquet

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/parquet-go/parquet-go/format"
)

// applyMetadata refines the types of a schema by what writers record beside it. Parquet has no type for durations, so without
// this they would pass for plain integers. Metadata that cannot be parsed is an error for the same reason.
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
		// IndexColumns has names, and objects for ranges that are not stored.
		IndexColumns []json.RawMessage `json:"index_columns"`
		Columns      []struct {
			FieldName  any    `json:"field_name"`
			PandasType string `json:"pandas_type"`
		} `json:"columns"`
	}
	// Python writes a float that is no number as NaN, which is not JSON. It can be among the attributes of a data frame.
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

// applySparkType follows a data type in Spark's JSON notation, which is a name or an object.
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

//go:build postgres

package pgoutbox

import (
	"fmt"
	"testing"
)

// TestNoCallIsAmbiguous combines the types that drivers and queries give to the arguments.
func TestNoCallIsAmbiguous(t *testing.T) {
	const uuid = "00000000-0000-0000-0000-000000000007"
	keys := map[string]string{
		"": "", ", NULL": "", ", '7'": "7", ", key => '7'::text": "7", ", '7'::varchar": "7", ", '7'::char(1)": "7", ", key => 7": "7",
		", 7::smallint": "7", ", 7::bigint": "7", ", 7::numeric": "7", ", NULL::integer": "", ", key => '" + uuid + "'::uuid": uuid,
	}
	headers := map[string]string{
		"": "", ", headers => NULL": "", `, headers => '{"h":"v"}'`: "v", ", headers => NULL::json": "",
		", headers => jsonb_build_object('h', 'v')": "v", ", headers => json_build_object('h', 'v')": "v",
	}
	f := installed(t)
	for _, call := range []string{
		"enqueue(%s, %s%s%s)", "replace(%s, 'n', %s%s%s)", "replace(%s, 17, %s%s%s)", "replace(%s, gen_random_uuid(), %s%s%s)",
	} {
		var sql string
		var want []string
		for _, topic := range []string{"'t'", "'t'::text", "'t'::varchar", "'t'::name"} {
			for _, body := range []string{"'1'", "'1'::text", "'1'::varchar", "'1'::bytea", "'1'::json", "'1'::jsonb"} {
				for key, wantKey := range keys {
					for header, wantHeader := range headers {
						sql += "SELECT spillway." + fmt.Sprintf(call, topic, body, key, header) + ";"
						want = append(want, "t 1 "+wantKey+" "+wantHeader)
					}
				}
			}
		}
		f.exec(sql)
		batch := f.take()
		f.want("rows", len(batch.Rows), len(want))
		for i, row := range batch.Rows {
			f.want(call, fmt.Sprintf("%s %s %s %s", row.Topic, row.Body, row.Key, row.Headers["h"]), want[i])
		}
		f.finish(batch)
	}
	f.wantRefused(`SELECT spillway.enqueue('t', 'b', 'k'::bytea)`, "22023", "key must be text, a number or a UUID")
	f.wantRefused(`SELECT spillway.enqueue('t', 'b', headers => json_build_object('h', 1))`, "22023", "only strings")
}

// Drivers encode a parameter as the type that PostgreSQL has inferred for it.
func TestParametersKeepTheirInferredTypes(t *testing.T) {
	f := installed(t)
	f.exec(`PREPARE enqueue AS SELECT spillway.enqueue($1, $2, $3, $4, $5, $6, $7)`)
	f.want("types", f.value(`SELECT parameter_types::text FROM pg_prepared_statements WHERE name = 'enqueue'`),
		`{text,text,text,jsonb,interval,"timestamp with time zone",text}`)

	f.exec(`SELECT spillway.enqueue($1, $2, $3::bigint, $4::json, delay => '1s', dedup_id => 'd')`, "t", "b", 7, map[string]string{"h": "v"})
	row := f.take().Rows[0]
	f.want("row", []any{row.Key, row.Headers, row.Delay, row.DedupID}, "[7 map[h:v] 1s d]")
}

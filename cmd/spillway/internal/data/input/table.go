package input

import (
	"bytes"
	"encoding/base64"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// TableWriter writes messages as CSV that a spreadsheet can open without altering any value:
//
//   - The file starts with a byte order mark, which Excel needs to recognize UTF-8.
//   - Text that would be interpreted as a formula, number, date or boolean is prefixed with an apostrophe.
//   - Binary data, and text with line endings that saving would rewrite, is encoded as base64.
type TableWriter struct {
	w   *csv.Writer
	row []string
}

// NewTableWriter returns a writer to w. If continues is set, it omits the byte order mark and the header row.
func NewTableWriter(w io.Writer, continues bool) (*TableWriter, error) {
	t := &TableWriter{w: csv.NewWriter(w)}
	if continues {
		return t, nil
	}
	_, err := io.WriteString(w, "\ufeff")
	return t, errors.Join(err, t.w.Write(columns()))
}

// Write adds a message.
func (t *TableWriter) Write(m *Message) error {
	headers := ""
	if len(m.Headers) > 0 {
		text, err := json.Marshal(m.Headers)
		if err != nil {
			return err
		}
		headers = string(text)
	}
	key, key64 := cellsOf(m.Key, m.KeyBase64)
	body, body64 := "", ""
	switch {
	case m.Body != nil:
		body, body64 = cellsOf(*m.Body, "")
	case m.BodyBase64 != nil:
		body64 = *m.BodyBase64
	}
	t.row = append(t.row[:0], m.ID, key, key64, body, body64, headers,
		timeCell(m.CreatedAt), timeCell(m.VisibleAt), timeCell(m.ExpiresAt), secondsCell(m.Delay), secondsCell(m.TTL), escapeCell(m.DedupID))
	return t.w.Write(t.row)
}

// Flush writes any buffered rows.
func (t *TableWriter) Flush() error {
	t.w.Flush()
	return t.w.Error()
}

func timeCell(t wire.Time) string {
	if t == 0 {
		return ""
	}
	return t.String()
}

// secondsCell appends a unit, because programs save bare fractions in different ways.
func secondsCell(s *float64) string {
	if s == nil {
		return ""
	}
	return strconv.FormatFloat(*s, 'f', -1, 64) + "s"
}

// cellsOf returns text for the plain column, or for the base64 column if it would not survive a round trip.
func cellsOf(text, encoded string) (plain, inBase64 string) {
	if encoded != "" || strings.IndexFunc(text, func(r rune) bool { return r != '\n' && r != '\t' && unicode.IsControl(r) }) < 0 &&
		!strings.HasPrefix(text, "\ufeff") {
		return escapeCell(text), encoded
	}
	return "", base64.StdEncoding.EncodeToString([]byte(text))
}

// escapeCell prefixes an apostrophe to text that a spreadsheet would not treat as text, and to text that already looks
// escaped.
func escapeCell(text string) string {
	if needsEscape(text) {
		return "'" + text
	}
	return text
}

func unescapeCell(text string) string {
	if rest, ok := strings.CutPrefix(text, "'"); ok && needsEscape(rest) {
		return rest
	}
	return text
}

// longestValue exceeds the length of any number or date.
const longestValue = 64

func needsEscape(text string) bool {
	trimmed := strings.TrimLeft(text, "'")
	if len(trimmed) < len(text) {
		return needsEscape(trimmed)
	}
	trimmed = strings.TrimSpace(text)
	first, _ := utf8.DecodeRuneInString(trimmed)
	switch {
	case trimmed == "":
		return text != ""
	case strings.ContainsRune("=+-@＝＋－＠", first):
		return true
	case len(trimmed) > longestValue:
		return false
	case !unicode.IsLetter(first):
		return strings.ContainsFunc(trimmed, unicode.IsDigit) && !strings.ContainsRune(`{["<`, first)
	case strings.ContainsFunc(trimmed, unicode.IsDigit):
		return slices.Contains(months(), strings.ToLower(string([]rune(trimmed + "   ")[:3])))
	}
	return slices.Contains(booleans(), strings.ToUpper(trimmed))
}

// months returns the abbreviated month names in English and German.
func months() []string {
	return []string{"jan", "feb", "mar", "mär", "mrz", "apr", "may", "mai", "jun", "jul", "aug", "sep", "oct", "okt", "nov", "dec", "dez"}
}

// booleans returns the spreadsheet spellings of true and false in several languages.
func booleans() []string {
	return []string{"TRUE", "FALSE", "WAHR", "FALSCH", "VRAI", "FAUX", "VERDADERO", "FALSO", "VERO", "VERDADEIRO", "WAAR", "ONWAAR"}
}

// table reads messages from the rows of a CSV file.
type table struct {
	rows    *csvReader
	decoder decoder
	columns []column
	// exported is set if the file has the body_base64 column of TableWriter, so its cells must be unescaped.
	exported bool
}

func newTable(src *lineReader, o Options) (Reader, error) {
	src.limit = 2 * (o.MaxRecordBytes + 1<<20) // base64 is longer, and there are other columns
	rows, err := newCSV(src, o)
	if err != nil {
		return nil, err
	}
	t := &table{rows: rows, decoder: decoder{options: o}}
	sources := make([]parquet.Column, len(rows.columns))
	for i, name := range rows.columns {
		sources[i].Name = strings.TrimSpace(name)
	}
	if t.columns, err = t.decoder.bind(sources, " (spillway produce --format csv sends whole rows)"); err != nil {
		return nil, err
	}
	t.exported = slices.Contains(t.columns, columnBodyBase64)
	return t, nil
}

// Next implements Reader.
func (t *table) Next(rec *Record) error {
	err := t.next(rec)
	if t.rows.src.unterminated {
		return incomplete(err)
	}
	return err
}

func (t *table) next(rec *Record) error {
	line, err := t.rows.readFull()
	if err != nil {
		return err
	}
	t.decoder.reset()
	for i := range t.rows.ends {
		cell := t.rows.cell(i)
		switch {
		case i < len(t.columns) && strings.TrimSpace(t.rows.columns[i]) != "":
			t.decoder.cells[t.columns[i]] = t.cellOf(t.columns[i], cell)
		case len(cell) == 0:
		case i == 0:
			t.decoder.notice("the first column has no name, looks like a data frame index and is ignored")
		default:
			return &BadRecord{Line: line, Err: unnamedColumn(i)}
		}
	}
	t.noticeFloats()
	return t.decoder.decode(rec, line)
}

var wholeFloat = regexp.MustCompile(`^-?\d+\.0$`)

// noticeFloats warns about keys such as 7.0, which pandas writes for an integer column with missing values. CSV is
// untyped, so the text may be intended and is left unchanged.
func (t *table) noticeFloats() {
	for _, c := range []column{columnKey, columnDedupID} {
		if text := t.decoder.cells[c].Text; !t.exported && strings.HasSuffix(text, ".0") && wholeFloat.MatchString(text) {
			t.decoder.notice("column " + t.decoder.sources[c].Name + ` has values such as 7.0, which stay as they are and differ from 7; ` +
				`in pandas, astype("Int64") keeps integers in a column with missing values`)
		}
	}
}

func (t *table) cellOf(c column, text []byte) cell {
	switch {
	case len(text) == 0 && c != columnBody:
		return cell{}
	case (c == columnTTL || c == columnDelay) && string(t.rows.delimiter) == ";":
		return decimalCommaCell(unescapeCell(string(text)))
	case t.exported: // TableWriter never writes a CR in a cell, so an editor must have converted the line endings
		return textCell(unescapeCell(string(bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")))))
	}
	return textCell(string(text))
}

var groupedByPoints = regexp.MustCompile(`^\s*[1-9]\d{0,2}(\.\d{3})+(,\d+)?\s*$`)

// decimalCommaCell parses a number in a semicolon-separated file. Spreadsheets write those in locales with a decimal
// comma.
func decimalCommaCell(text string) cell {
	c := textCell(strings.Replace(text, ",", ".", 1))
	if groupedByPoints.MatchString(text) {
		c.Err = fmt.Errorf("the point in %q may separate thousands or decimals: remove it, or add the unit s to a fraction", text)
	}
	return c
}

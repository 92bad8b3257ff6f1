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

// TableWriter writes messages as CSV that spreadsheets open without changing a text:
//
//   - The file begins with a byte order mark, without which Excel does not take it for UTF-8.
//   - A text that would be taken for a formula, number, date or truth value has an apostrophe before it.
//   - Bytes that are not text, or line ends that are rewritten when a file is saved, are in base64.
type TableWriter struct {
	w   *csv.Writer
	row []string
}

// NewTableWriter begins a table; one that continues another has no row of names.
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
		timeCell(m.CreatedAt), timeCell(m.VisibleAt), timeCell(m.ExpiresAt), secondsCell(m.Delay), secondsCell(m.TTL), guard(m.DedupID))
	return t.w.Write(t.row)
}

// Flush writes what is buffered.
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

// secondsCell has a unit, as programs differ in how they save a fraction.
func secondsCell(s *float64) string {
	if s == nil {
		return ""
	}
	return strconv.FormatFloat(*s, 'f', -1, 64) + "s"
}

// cellsOf gives a text as it is, or in base64 if it would not come back.
func cellsOf(text, encoded string) (plain, inBase64 string) {
	if encoded != "" || strings.IndexFunc(text, func(r rune) bool { return r != '\n' && r != '\t' && unicode.IsControl(r) }) < 0 &&
		!strings.HasPrefix(text, "\ufeff") {
		return guard(text), encoded
	}
	return "", base64.StdEncoding.EncodeToString([]byte(text))
}

// guard puts an apostrophe before a text that a spreadsheet would not take for one, and before one that looks as if it had been
// guarded.
func guard(text string) string {
	if guarded(text) {
		return "'" + text
	}
	return text
}

func unguard(text string) string {
	if rest, ok := strings.CutPrefix(text, "'"); ok && guarded(rest) {
		return rest
	}
	return text
}

// longestValue is more than the characters of any number or date.
const longestValue = 64

func guarded(text string) bool {
	trimmed := strings.TrimLeft(text, "'")
	if len(trimmed) < len(text) {
		return guarded(trimmed)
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
	return slices.Contains(truths(), strings.ToUpper(trimmed))
}

// months begin the names of months in English and German, truths are the truth values of spreadsheets in some languages.
func months() []string {
	return []string{"jan", "feb", "mar", "mär", "mrz", "apr", "may", "mai", "jun", "jul", "aug", "sep", "oct", "okt", "nov", "dec", "dez"}
}

func truths() []string {
	return []string{"TRUE", "FALSE", "WAHR", "FALSCH", "VRAI", "FAUX", "VERDADERO", "FALSO", "VERO", "VERDADEIRO", "WAAR", "ONWAAR"}
}

// table reads messages from the rows of a CSV file.
type table struct {
	rows    *csvRows
	decoder decoder
	columns []column
	// ours: the file has what TableWriter writes for texts that would not come back.
	ours bool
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
	t.ours = slices.Contains(t.columns, columnBodyBase64)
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
			t.decoder.notice("the first column has no name, is taken for the index of a data frame and left out")
		default:
			return &BadRecord{Line: line, Err: unnamedColumn(i)}
		}
	}
	t.noticeFloats()
	return t.decoder.decode(rec, line)
}

var wholeFloat = regexp.MustCompile(`^-?\d+\.0$`)

// noticeFloats points out keys such as 7.0, which is how pandas writes integers in a column with gaps. CSV has no types, so the
// text may be meant and stays as it is.
func (t *table) noticeFloats() {
	for _, c := range []column{columnKey, columnDedupID} {
		if text := t.decoder.cells[c].Text; !t.ours && strings.HasSuffix(text, ".0") && wholeFloat.MatchString(text) {
			t.decoder.notice("column " + t.decoder.sources[c].Name + ` has values such as 7.0, which stay as they are and differ from 7; ` +
				`in pandas, astype("Int64") keeps integers in a column with gaps`)
		}
	}
}

func (t *table) cellOf(c column, text []byte) cell {
	switch {
	case len(text) == 0 && c != columnBody:
		return cell{}
	case (c == columnTTL || c == columnDelay) && string(t.rows.delimiter) == ";":
		return decimalCommaCell(unguard(string(text)))
	case t.ours: // the writer leaves no CR in a text: an editor has rewritten the line ends
		return textCell(unguard(string(bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")))))
	}
	return textCell(string(text))
}

var groupedByPoints = regexp.MustCompile(`^\s*[1-9]\d{0,2}(\.\d{3})+(,\d+)?\s*$`)

// decimalCommaCell reads a number in a file with semicolons, which spreadsheets write where the decimal separator is a comma.
func decimalCommaCell(text string) cell {
	c := textCell(strings.Replace(text, ",", ".", 1))
	if groupedByPoints.MatchString(text) {
		c.Err = fmt.Errorf("the point in %q may separate thousands or decimals: remove it, or add the unit s to a fraction", text)
	}
	return c
}

package parquet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/big"
	"strconv"
	"strings"
	"time"

	pq "github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/deprecated"
	"github.com/parquet-go/parquet-go/format"
)

const (
	secondsPerDay = 24 * 60 * 60
	// unixJulianDay is the Julian day of 1970-01-01, from which INT96 timestamps count.
	unixJulianDay = 2440588
	// maxDecimalScale is the scale of Arrow's widest decimal. It bounds the padding that a damaged file can cause.
	maxDecimalScale = 76
)

var errUnsupported = errors.New("this type is not supported: cast it to text or JSON")

// logicalType describes how to interpret the values of a leaf column.
type logicalType struct {
	name string
	// render is nil for a type that is not supported.
	render func(pq.Value) Value
}

func (t logicalType) value(v pq.Value) Value {
	switch {
	case v.IsNull():
		return Value{}
	case t.render == nil:
		return Value{Kind: Text, Err: errUnsupported}
	}
	return t.render(v)
}

// leafType finds the type of a leaf from its annotation. An annotation that does not fit the physical type is not
// supported.
func leafType(e *format.SchemaElement) logicalType {
	physical := e.Type.V
	isBytes := physical == format.ByteArray || physical == format.FixedLenByteArray
	isInteger := physical == format.Int32 || physical == format.Int64
	isFixed := func(length int32) bool { return physical == format.FixedLenByteArray && e.TypeLength.V == length }
	when := func(fits bool, t logicalType) logicalType {
		if !fits {
			t.render = nil
		}
		return t
	}
	switch t := annotationOf(e).(type) {
	case nil:
		if !e.ConvertedType.Valid {
			return physicalType(physical)
		}
		if e.ConvertedType.V == deprecated.Interval {
			return when(isFixed(12), logicalType{"INTERVAL", renderInterval})
		}
		return logicalType{name: fmt.Sprintf("converted type %d", e.ConvertedType.V)}
	case *format.StringType, *format.EnumType:
		return when(isBytes, logicalType{t.String(), renderBytes})
	case *format.JsonType:
		return when(isBytes, logicalType{"JSON", func(v pq.Value) Value { return Value{Kind: JSON, Text: string(v.ByteArray())} }})
	case *format.UUIDType:
		return when(isFixed(16), logicalType{"UUID", renderUUID})
	case *format.IntType:
		if t.IsSigned {
			return when(isInteger, physicalType(physical))
		}
		return when(isInteger, logicalType{fmt.Sprintf("UINT%d", t.BitWidth), renderUnsigned})
	case *format.DecimalType:
		return when((isInteger || isBytes) && t.Scale >= 0 && t.Scale <= maxDecimalScale, decimalType(t.String(), int(t.Scale)))
	case *format.Float16Type:
		return when(isFixed(2), logicalType{"FLOAT16", renderFloat16})
	case *format.DateType:
		return when(physical == format.Int32, logicalType{"DATE", renderDate})
	case *format.TimeType:
		return when(isInteger, timeOfDayType(t.Unit.Value.Duration()))
	case *format.TimestampType:
		return when(physical == format.Int64, timestampType(t.Unit.Value.Duration(), t.IsAdjustedToUTC))
	case *format.NullType:
		return logicalType{"NULL", func(pq.Value) Value { return Value{} }}
	default:
		return logicalType{name: t.String()}
	}
}

// annotationOf returns the logical type of e, or the equivalent of the converted type that older writers set instead.
// It returns nil if there is neither.
func annotationOf(e *format.SchemaElement) format.LogicalTypeValue {
	if e.LogicalType.Value != nil || !e.ConvertedType.Valid {
		return e.LogicalType.Value
	}
	millis, micros := format.TimeUnit{Value: &format.MilliSeconds{}}, format.TimeUnit{Value: &format.MicroSeconds{}}
	switch c := e.ConvertedType.V; c {
	case deprecated.UTF8, deprecated.Enum:
		return &format.StringType{}
	case deprecated.Json:
		return &format.JsonType{}
	case deprecated.Bson:
		return &format.BsonType{}
	case deprecated.Decimal:
		return &format.DecimalType{Scale: e.Scale.V, Precision: e.Precision.V}
	case deprecated.Date:
		return &format.DateType{}
	case deprecated.TimeMillis:
		return &format.TimeType{Unit: millis}
	case deprecated.TimeMicros:
		return &format.TimeType{Unit: micros}
	case deprecated.TimestampMillis:
		return &format.TimestampType{IsAdjustedToUTC: true, Unit: millis}
	case deprecated.TimestampMicros:
		return &format.TimestampType{IsAdjustedToUTC: true, Unit: micros}
	case deprecated.Uint8, deprecated.Uint16, deprecated.Uint32, deprecated.Uint64:
		return &format.IntType{BitWidth: 8 << (c - deprecated.Uint8)}
	case deprecated.Int8, deprecated.Int16, deprecated.Int32, deprecated.Int64:
		return &format.IntType{IsSigned: true}
	}
	return nil
}

func physicalType(t format.Type) logicalType {
	out := logicalType{name: t.String()}
	switch t {
	case format.Boolean:
		out.render = func(v pq.Value) Value { return Value{Kind: Bool, Text: strconv.FormatBool(v.Boolean())} }
	case format.Int32, format.Int64:
		out.render = func(v pq.Value) Value { return Value{Kind: Number, Text: strconv.FormatInt(signed(v), 10)} }
	case format.Int96:
		out = int96Type(true)
	case format.Float:
		out.render = func(v pq.Value) Value { return floatValue(float64(v.Float()), 32, 1<<24) }
	case format.Double:
		out.render = func(v pq.Value) Value { return floatValue(v.Double(), 64, 1<<53) }
	case format.ByteArray, format.FixedLenByteArray:
		out.render = func(v pq.Value) Value { return Value{Kind: Text, Text: string(v.ByteArray()), binary: true} }
	}
	return out
}

func signed(v pq.Value) int64 {
	if v.Kind() == pq.Int32 {
		return int64(v.Int32())
	}
	return v.Int64()
}

func renderBytes(v pq.Value) Value { return Value{Kind: Text, Text: string(v.ByteArray())} }

func renderUUID(v pq.Value) Value {
	b := v.ByteArray()
	return Value{Kind: Text, Text: fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])}
}

func renderUnsigned(v pq.Value) Value {
	n := v.Uint64()
	if v.Kind() == pq.Int32 {
		n = uint64(v.Uint32())
	}
	return Value{Kind: Number, Text: strconv.FormatUint(n, 10)}
}

func decimalType(name string, scale int) logicalType {
	return logicalType{name, func(v pq.Value) Value {
		if v.Kind() == pq.Int32 || v.Kind() == pq.Int64 {
			return Value{Kind: Number, Text: scaled(big.NewInt(signed(v)), scale)}
		}
		b := v.ByteArray() // big-endian two's complement
		n := new(big.Int).SetBytes(b)
		if len(b) > 0 && b[0] >= 0x80 {
			n.Sub(n, new(big.Int).Lsh(big.NewInt(1), uint(8*len(b))))
		}
		return Value{Kind: Number, Text: scaled(n, scale)}
	}}
}

// scaled formats n / 10^scale with scale digits after the decimal point.
func scaled(n *big.Int, scale int) string {
	digits, sign := n.String(), ""
	if scale == 0 {
		return digits
	}
	if n.Sign() < 0 {
		sign, digits = "-", digits[1:]
	}
	digits = strings.Repeat("0", max(0, scale+1-len(digits))) + digits
	return sign + digits[:len(digits)-scale] + "." + digits[len(digits)-scale:]
}

// floatValue formats a float as encoding/json does. exact is the limit below which the float's type can represent every
// integer.
func floatValue(f float64, bits int, exact float64) Value {
	if math.IsNaN(f) || math.IsInf(f, 0) {
		return Value{Kind: Number, Err: fmt.Errorf("%v is not a finite number: replace it with null or text", f), substitute: "null"}
	}
	notation := byte('f')
	if abs := math.Abs(f); abs != 0 && (abs < 1e-6 || abs >= 1e21) {
		notation = 'e'
	}
	return Value{Kind: Number, Text: strconv.FormatFloat(f, notation, -1, bits), Rounded: math.Abs(f) >= exact}
}

func renderFloat16(v pq.Value) Value {
	bits := binary.LittleEndian.Uint16(v.ByteArray())
	exponent, fraction := int(bits>>10&0x1f), float64(bits&0x3ff)
	f := math.Ldexp(1<<10+fraction, exponent-25)
	switch {
	case exponent == 0:
		f = math.Ldexp(fraction, -24)
	case exponent == 0x1f && fraction == 0:
		f = math.Inf(1)
	case exponent == 0x1f:
		f = math.NaN()
	}
	if bits>>15 == 1 {
		f = -f
	}
	return floatValue(f, 64, 1<<11)
}

// calendarValue formats a time. It rejects years outside 1 to 9999, which RFC 3339 cannot express.
func calendarValue(kind Kind, t time.Time, layout string) Value {
	t = t.UTC()
	if t.Year() < 1 || t.Year() > 9999 {
		return Value{Kind: kind, Err: errors.New("is not within the years 1 to 9999")}
	}
	return Value{Kind: kind, Text: t.Format(layout)}
}

// infiniteTime is DuckDB's infinite date or timestamp, with the sign of n.
func infiniteTime(kind Kind, n int64) Value {
	v := Value{Kind: kind, Err: errors.New("is infinite"), substitute: `"infinity"`}
	if n < 0 {
		v.substitute = `"-infinity"`
	}
	return v
}

func renderDate(v pq.Value) Value {
	if n := signed(v); n == math.MaxInt32 || n == -math.MaxInt32 {
		return infiniteTime(Date, n)
	}
	return calendarValue(Date, time.Unix(signed(v)*secondsPerDay, 0), time.DateOnly)
}

func timeOf(n int64, unit time.Duration) time.Time {
	perSecond := int64(time.Second / unit)
	return time.Unix(n/perSecond, n%perSecond*int64(unit)).UTC()
}

func timeOfDayType(unit time.Duration) logicalType {
	return logicalType{"TIME", func(v pq.Value) Value {
		switch n, day := signed(v), int64(secondsPerDay*time.Second/unit); {
		case n < 0 || n > day:
			return Value{Kind: TimeOfDay, Err: errors.New("is not within a day")}
		case n == day:
			return Value{Kind: TimeOfDay, Text: "24:00:00"}
		default:
			return Value{Kind: TimeOfDay, Text: timeOf(n, unit).Format("15:04:05.999999999")}
		}
	}}
}

func timestampLayout(zoned bool) string {
	if zoned {
		return time.RFC3339Nano
	}
	return "2006-01-02T15:04:05.999999999"
}

func timestampType(unit time.Duration, zoned bool) logicalType {
	return logicalType{"TIMESTAMP", func(v pq.Value) Value {
		if n := v.Int64(); n == math.MaxInt64 || n <= -math.MaxInt64 { // infinity, which in nanoseconds looks like a date
			return infiniteTime(Timestamp, n)
		}
		return calendarValue(Timestamp, timeOf(v.Int64(), unit), timestampLayout(zoned))
	}}
}

// int96Type is Spark's default timestamp: nanoseconds of the day, then the Julian day.
func int96Type(zoned bool) logicalType {
	return logicalType{"INT96", func(v pq.Value) Value {
		words := v.Int96()
		nanos, days := int64(words[1])<<32|int64(words[0]), int64(words[2])-unixJulianDay
		return calendarValue(Timestamp, time.Unix(days*secondsPerDay, nanos), timestampLayout(zoned))
	}}
}

func durationType(unit time.Duration) logicalType {
	return logicalType{"DURATION", func(v pq.Value) Value {
		return durationValue(0, new(big.Int).Mul(big.NewInt(signed(v)), big.NewInt(int64(unit))))
	}}
}

// renderInterval reads months, days and milliseconds.
func renderInterval(v pq.Value) Value {
	b := v.ByteArray()
	months, days, millis := binary.LittleEndian.Uint32(b), binary.LittleEndian.Uint32(b[4:]), binary.LittleEndian.Uint32(b[8:])
	total := int64(days)*secondsPerDay*1000 + int64(millis)
	return durationValue(months, new(big.Int).Mul(big.NewInt(total), big.NewInt(int64(time.Millisecond))))
}

// durationValue formats an ISO 8601 duration. Months stay separate because they have no fixed length.
func durationValue(months uint32, nanos *big.Int) Value {
	text := "P"
	if nanos.Sign() < 0 {
		text = "-P"
	}
	if months > 0 {
		text += fmt.Sprintf("%dM", months)
	}
	seconds := strings.TrimSuffix(strings.TrimRight(scaled(nanos.Abs(nanos), 9), "0"), ".")
	return Value{Kind: Duration, Text: text + "T" + seconds + "S"}
}

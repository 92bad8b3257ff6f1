package doctor

import (
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
)

func checkFormat(c check, number record.FormatNumber) Finding {
	switch {
	case number > storeformat.Reads:
		return c.bad(Fail, "upgrade Spillway", "the data has format %d, and this program reads only formats up to %d", number, storeformat.Reads)
	case number < storeformat.Writes:
		return c.ok("not yet stamped with format %d, which the first server or function of this version does", storeformat.Writes)
	}
	return c.ok("format %d", number)
}

func checkTableFormat(f *Facts) Finding {
	c := check{"format", f.TableName}
	if failure := f.Format.Failure; failure != nil {
		return c.unchecked(failure, "dynamodb:GetItem", "")
	}
	return checkFormat(c, f.Format.Value)
}

package cost

// UnusedTable is a DynamoDB table that gets no requests.
type UnusedTable struct {
	Bytes int64
	// Recovery says whether point-in-time recovery is on.
	Recovery bool
	// ReadUnits and WriteUnits are the provisioned capacity, or 0 for a table on demand.
	ReadUnits, WriteUnits int64
}

// Monthly returns what the table costs in US dollars a month, at the prices of Region.
func (t UnusedTable) Monthly() float64 {
	perGB := tableGB
	if t.Recovery {
		perGB += backupGB
	}
	return float64(t.Bytes)/gb*perGB + (float64(t.ReadUnits)*readUnitHour+float64(t.WriteUnits)*writeUnitHour)*hoursPerMonth
}

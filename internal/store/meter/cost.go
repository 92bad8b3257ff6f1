package meter

import "fmt"

// Prices holds prices in US dollars per million units or requests.
type Prices struct {
	ReadUnits  float64 `json:"read_units"`
	WriteUnits float64 `json:"write_units"`
	Gets       float64 `json:"gets"`
	Puts       float64 `json:"puts"`
}

// USEast1 returns the us-east-1 list prices as of November 2026, for on-demand DynamoDB with the standard table class
// (https://aws.amazon.com/dynamodb/pricing/on-demand/) and S3 Standard (https://aws.amazon.com/s3/pricing/).
func USEast1() Prices {
	return Prices{ReadUnits: 0.125, WriteUnits: 0.625, Gets: 0.40, Puts: 5.00}
}

// Cost is an amount in US dollars, broken down by type of charge.
type Cost struct {
	ReadUnits  float64 `json:"read_units"`
	WriteUnits float64 `json:"write_units"`
	Gets       float64 `json:"gets"`
	Puts       float64 `json:"puts"`
	Total      float64 `json:"total"`
}

// Cost returns the total cost of s at the given prices.
func (s Snapshot) Cost(prices Prices) Cost { return s.Total().Cost(prices) }

// Cost returns the cost of r at the given prices.
func (r Row) Cost(prices Prices) Cost {
	const million = 1e6
	c := Cost{
		ReadUnits:  float64(r.ReadUnits) * prices.ReadUnits / million,
		WriteUnits: float64(r.WriteUnits) * prices.WriteUnits / million,
		Gets:       float64(r.Gets) * prices.Gets / million,
		Puts:       float64(r.Puts) * prices.Puts / million,
	}
	c.Total = c.ReadUnits + c.WriteUnits + c.Gets + c.Puts
	return c
}

// String formats the total and its parts in millionths of a dollar, the scale of a single request's cost.
func (c Cost) String() string {
	const micro = 1e6
	return fmt.Sprintf("%.3f µ$ (reads %.3f, writes %.3f, gets %.3f, puts %.3f)",
		c.Total*micro, c.ReadUnits*micro, c.WriteUnits*micro, c.Gets*micro, c.Puts*micro)
}

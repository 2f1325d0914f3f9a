package postgres

// OutputSettings returns the settings on which the text of a value depends. Every session that reads events has them.
func OutputSettings() map[string]string {
	return map[string]string{"DateStyle": "ISO, MDY", "TimeZone": "UTC", "IntervalStyle": "postgres", "bytea_output": "hex", "extra_float_digits": "1"}
}

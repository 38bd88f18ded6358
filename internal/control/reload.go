package control

// A ReloadResult says how a reload of the configuration ended.
type ReloadResult string

// Results of a reload.
const (
	// ReloadSuccess means that the new configuration is active.
	ReloadSuccess ReloadResult = "success"
	// ReloadRejected means that the new configuration is invalid and the previous one remains
	// active.
	ReloadRejected ReloadResult = "rejected"
	// ReloadUnchanged means that no setting changed.
	ReloadUnchanged ReloadResult = "unchanged"
)

// ReloadResults returns all results of a reload.
func ReloadResults() []ReloadResult {
	return []ReloadResult{ReloadSuccess, ReloadRejected, ReloadUnchanged}
}

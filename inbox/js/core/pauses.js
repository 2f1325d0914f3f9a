// The pauses between two turns, in milliseconds.
module.exports = {
  // The delay after a server hasn't answered.
  outagePause: 1_000,
  // How often a process asks for the lease while another has it.
  leasePollInterval: 250,
  // Is longer than leasePollInterval, so the process that a message is for gets the lease.
  yieldPause: 300,
  // Gives the other process that was pulling the time to give its messages back.
  gapPause: 100,
}

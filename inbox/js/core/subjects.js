/**
 * Reports whether one of the filters matches a message's subject.
 * @param {string[]} filters
 * @param {string} subject
 */
function matchesAny(filters, subject) {
  const tokens = subject.split('.')
  return filters.some((filter) => matches(filter.split('.'), tokens))
}

/**
 * @param {string[]} filter
 * @param {string[]} tokens
 */
function matches(filter, tokens) {
  const hasLength = filter.at(-1) === '>' ? tokens.length >= filter.length : tokens.length === filter.length
  return hasLength && filter.every((wanted, i) => wanted === '>' || wanted === '*' || wanted === tokens[i])
}

exports.matchesAny = matchesAny

// The documentation as a site: the pages are docs/*.md and README.md as they are, and the menu is docs/README.md's list.
// A link to a page that doesn't exist fails the build. `make docs` copies the pages next to this folder, and builds there.
import { cpSync, readFileSync } from 'node:fs'
import { dirname, join, posix } from 'node:path'
import { fileURLToPath } from 'node:url'
import { defineConfig } from 'vitepress'

const root = join(dirname(fileURLToPath(import.meta.url)), '..')

// files are those of deploy/, examples/ and inbox/ that pages link to: they are copied next to the pages.
const files = new Set()

// menu reads the list of pages: a line in bold begins a group, and an item begins with its link.
function menu() {
  const groups = []
  for (const line of readFileSync(join(root, 'docs/README.md'), 'utf8').split('\n')) {
    const group = line.match(/^\*\*(.+)\*\*$/)
    const page = line.match(/^- \[(.+?)\]\((.+?)\.md\)/)
    if (group) groups.push({ text: group[1], items: [] })
    if (page) groups.at(-1).items.push({ text: page[1], link: `/docs/${page[2]}` })
  }
  return groups
}

// linkFiles makes links to files that are no pages lead to their copies.
function linkFiles(md) {
  const usual = md.renderer.rules.link_open
  md.renderer.rules.link_open = (tokens, i, options, env, self) => {
    const href = tokens[i].attrGet('href')
    const path = posix.join(posix.dirname(env.relativePath), href)
    if (/^[a-z]+:|^#/.test(href) || !/^(deploy|examples|inbox|LICENSE)/.test(path)) return usual(tokens, i, options, env, self)
    files.add(path)
    tokens[i].attrSet('href', `/files/${path}`)
    tokens[i].attrSet('target', '_blank')
    return self.renderToken(tokens, i, options)
  }
}

// slugify names a heading's anchor as GitHub does, so that one link works in both places.
function slugify(heading) {
  return heading.toLowerCase().replace(/[^\p{L}\p{N} _-]/gu, '').replaceAll(' ', '-')
}

export default defineConfig({
  title: 'outbox-relay',
  description: 'Publish events from Postgres to NATS JetStream, exactly once and in commit order',
  srcExclude: ['{deploy,examples,inbox}/**'],
  rewrites: { 'README.md': 'index.md', 'docs/README.md': 'docs/index.md' },
  // Long commands wrap, since their end would otherwise be out of sight. Output keeps its columns.
  head: [['style', {}, '.vp-doc .language-sh code, .vp-doc .language-sql code { white-space: pre-wrap !important }']],
  markdown: { anchor: { slugify }, config: linkFiles, languageAlias: { env: 'dotenv' } },
  themeConfig: {
    nav: [{ text: 'Documentation', link: '/docs/' }, { text: 'Changes', link: '/CHANGELOG' }],
    outline: [2, 3],
    search: { provider: 'local' },
    sidebar: menu(),
  },
  buildEnd({ outDir }) {
    for (const path of files) cpSync(join(root, path), join(outDir, 'files', path))
  },
})

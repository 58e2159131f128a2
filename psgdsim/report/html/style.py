"""The CSS of pages, for wide screens, phones, dark mode and print."""

from typing import Final

STYLE: Final = """
:root { color-scheme: light dark; }
body { font: 16px/1.5 system-ui, sans-serif; color: #1a1a1a; background: #fff; max-width: 76rem; margin: 0 auto;
       padding: 1rem; }
h1 { font-size: 1.6rem; margin: 0; overflow-wrap: anywhere; } h2 { font-size: 1.2rem; margin: 1.5rem 0 0.3rem; }
h3 { font-size: 1rem; margin: 0.8rem 0 0.3rem; } figure { margin: 0; }
p { margin: 0.3rem 0; } nav { margin-bottom: 0.5rem; } nav a[href^='#'] { float: right; }
dl { display: flex; flex-wrap: wrap; gap: 0.5rem 2.5rem; margin: 0.8rem 0; }
dl div { display: flex; flex-direction: column-reverse; }
dd { margin: 0; font-size: 1.7rem; line-height: 1.2; font-weight: 600; } dt { color: #555; font-size: 0.9rem; }
ul { padding-left: 1.2rem; margin: 0.8rem 0; overflow-wrap: anywhere; } li { margin: 0.3rem 0; }
li i { font-style: normal; color: #555; }
main { display: grid; grid-template-columns: repeat(auto-fit, minmax(min(32rem, 100%), 1fr)); gap: 0 2rem; }
section { min-width: 0; break-inside: avoid; }
.legend { display: flex; flex-wrap: wrap; gap: 0 1.5rem; } main > .legend { grid-column: 1 / -1; }
.legend button { font: inherit; font-size: 0.95rem; text-align: left; color: inherit; background: none; border: 0;
         padding: 0.2rem 0 0.2rem 1.3em; text-indent: -1.3em; cursor: pointer; overflow-wrap: anywhere; }
.legend button[aria-pressed=false] { opacity: 0.35; }
.wide { overflow-x: auto; } table { border-collapse: collapse; font-size: 0.85rem; white-space: nowrap; }
th, td { padding: 0.25rem 0.9rem 0.25rem 0; text-align: left; border-bottom: 1px solid #ddd; }
tbody + tbody { border-top: 2px solid #999; } .about { color: #555; font-size: 0.9rem; }
.verdict { font-size: 1.15rem; } .verdicts { font-size: 1rem; margin: 0.6rem 0; }
.verdicts td { white-space: normal; } summary { cursor: pointer; margin: 0.4rem 0; }
.tools { display: flex; flex-wrap: wrap; gap: 0.5rem; margin: 0.6rem 0; } .tools * { font: inherit; }
.tools input { flex: 0 1 24rem; min-width: 0; } pre.short { column-width: auto; }
.list { white-space: normal; width: 100%; font-size: 0.95rem; } .list td { vertical-align: top; }
.list td:nth-child(-n + 2) { overflow-wrap: anywhere; min-width: 8rem; }
.list td:nth-child(n + 4), th { white-space: nowrap; }
small { color: #555; white-space: nowrap; } progress { width: 6rem; max-width: 100%; }
.lost body::before { content: "Not up to date: no answer from the dashboard."; display: block; padding: 0.5rem;
                     background: #fbe3e0; }
pre { column-width: 22rem; white-space: pre-wrap; overflow-wrap: anywhere; background: #f6f6f6; padding: 0.8rem;
      font-size: 0.85rem; }
@media print { main { grid-template-columns: 1fr 1fr; } h2, h3 { break-after: avoid; } .wide { overflow: visible; }
  table { font-size: 0.6rem; white-space: normal; } pre { font-size: 0.7rem; column-width: 14rem; } }
@media (max-width: 40rem) { .list td:last-child, .list th:last-child { display: none; }
  .list th { white-space: normal; } .wide th, .wide td { white-space: normal; min-width: 4rem; max-width: 9rem; } }
@media screen and (prefers-color-scheme: dark) { html { filter: invert(0.9) hue-rotate(180deg); background: #fff; } }
"""

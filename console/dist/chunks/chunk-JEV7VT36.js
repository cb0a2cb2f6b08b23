function t({endpoints:n}){return n.find(r=>!r.is_read_only)??n[0]}export{t as a};

function s({right:t,own_branches:i,on_call:r,server_log:o,scope:e}){return e==="hosts"?"compute hosts":e==="proxies"?"proxies":r?o?"on call, log":"on call":i?"own branches":t??"all"}export{s as a};

function r({right:e,own_branches:t,on_call:i,server_log:n}){return i?n?"on call, log":"on call":t?"own branches":e??"all"}export{r as a};

import{A as n}from"./chunk-IAL6AUGA.js";function r({children:o}){return n("span",{class:"row-actions",children:o})}export{r as a};
